package readers

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	storerun "github.com/formthefog/formation/store/run"
)

// nodeFacts has what is known about the nodes of one instance.
type nodeFacts struct {
	// These are verified, apart from the nodes in hosts.
	hosts   hosting.List
	signed  *crdt.View // has the claims, the copies and the admissions
	secrets []crdt.Secret

	// These are only what nodes report.
	reported api.Instance
	disks    []client.NodeDisk
	former   client.FormerHosts
}

// loadNodeFacts leaves the disks out. v has the owner's statements.
func loadNodeFacts(ctx context.Context, c *client.Client, v *crdt.View, spec appspec.Spec, i api.Instance) (f nodeFacts, err error) {
	var claims [][]byte // only these have the standbys' statements
	if i.ID != "" {
		if claims, err = c.API().ClaimStatements(ctx, i.ID); err != nil {
			return nodeFacts{}, err
		}
	}
	if f.signed, err = hosting.LoadMembers(ctx, c, spec.Owner, claims...); err != nil {
		return nodeFacts{}, err
	}
	if f.hosts, err = hosting.Load(ctx, c, spec); err != nil {
		return nodeFacts{}, err
	}
	f.reported, f.secrets = i, slices.Concat(v.Secrets(spec.ID), v.FormerSecrets(spec.ID))
	if i.ID != "" {
		f.former, err = c.ListFormerHosts(ctx, i.ID)
	}
	return f, err
}

// listCopies leaves out the nodes that only vote.
func (f nodeFacts) listCopies() []crdt.Claim {
	return slices.DeleteFunc(slices.Clone(f.signed.Copies(f.hosts.Spec.ID)), func(c crdt.Claim) bool { return !c.Copy.HasCopy })
}

// listReaders also returns the nodes that only a statement names, and that the connected node does not list.
func (f nodeFacts) listReaders() (out []Reader) {
	spec, keepers := f.hosts.Spec, f.findKeepers()
	keys := slices.Concat(spec.Leaving, appinfo.PresentHosts(f.reported), slices.Collect(maps.Keys(f.former.LeftAt)))
	for _, c := range slices.Concat(f.signed.Claims(spec.ID), f.signed.Copies(spec.ID), f.signed.Stranded(spec.ID)) {
		keys = append(keys, c.Node)
	}
	for _, s := range f.secrets {
		keys = append(keys, s.To...)
	}
	for _, vouches := range spec.Vouches {
		for _, v := range vouches.List {
			keys = append(keys, v.Node)
		}
	}
	for _, n := range f.hosts.Nodes {
		keys = append(keys, n.Key)
	}
	for _, key := range appinfo.SortedKeys(keys) {
		if spec.Grant != nil && key == spec.Grant.Key { // the guests' key, to which the secrets are encrypted
			continue
		}
		n, _ := f.hosts.Find(key)
		if r := f.describe(n, keepers); r.Why != "" {
			out = append(out, r)
		}
	}
	slices.SortStableFunc(out, func(a, b Reader) int { return len(b.Reads) - len(a.Reads) })
	return out
}

// These parts of a Why are true only for an ordinary instance; see limitReaders.
const (
	seesTraffic   = "and sees the public traffic that it serves"
	hasItsSecrets = "has its secrets"
	hadItsSecrets = "has had its secrets"
	canGetSecrets = "can get its secrets"
	mayHaveHad    = "and may have had them as a standby"
)

// describe returns a Reader without Why for a node that sees nothing of the instance, and is not named as a host.
func (f nodeFacts) describe(n api.Node, keepers SecretKeepers) Reader {
	spec, r := f.hosts.Spec, Reader{Kind: ReaderNode, Key: n.Key}
	var why []string
	add := func(isSigned, isReported bool, text string, now, later []string) bool {
		if isSigned || isReported {
			why, r.Reported = append(why, text), r.Reported || !isSigned
			r = r.reading(append(now[:len(now):len(now)], PartSettings), later)
		}
		return isSigned || isReported
	}
	among := func(claims []crdt.Claim) bool {
		return slices.ContainsFunc(claims, func(c crdt.Claim) bool { return c.Node == n.Key && c.Owner == spec.Owner })
	}
	running := "runs a replica"
	if n.Live == "dead" {
		running = "ran a replica when it last answered"
	}
	runs := add(among(f.signed.Claims(spec.ID)),
		slices.ContainsFunc(f.reported.Replicas, func(o api.Replica) bool { return o.Node == n.Key }), running, allParts, nil)
	isPresent := runs ||
		add(among(f.listCopies()), slices.Contains(appinfo.PresentHosts(f.reported), n.Key), "keeps a copy", []string{PartDisk, PartFiles}, allParts)
	votes := !isPresent && add(among(f.signed.Copies(spec.ID)), false, "votes on takeovers", nil, allParts)
	storesDisks := false
	if !isPresent {
		hasDisks := slices.ContainsFunc(f.disks, func(d client.NodeDisk) bool { return d.Node == n.Key })
		stores := "is a former host that still stores disks or volumes"
		if f.hosts.Allows(n) {
			stores = "still stores disks or volumes of an earlier replica"
		}
		storesDisks = add(among(f.signed.Stranded(spec.ID)), hasDisks, stores, []string{PartDisk}, []string{PartSecrets})
	}
	anySecret := func(test func(crdt.Secret) bool) bool { return slices.ContainsFunc(f.secrets, test) }
	arePassedOn := anySecret(func(s crdt.Secret) bool { return len(s.To) > 0 })
	isProven := anySecret(func(s crdt.Secret) bool { return slices.Contains(s.To, n.Key) }) || arePassedOn && slices.Contains(keepers.claiming, n.Key)
	isStandby := add(false, !isProven && arePassedOn && slices.Contains(keepers.standbys, n.Key), "is its standby", nil, allParts)
	hasSecrets := add(isProven, isStandby || arePassedOn && slices.Contains(keepers.reported, n.Key), hasItsSecrets, []string{PartSecrets}, nil)
	hasDataNow := hasData(r.Reads)
	ran := add(false, !runs && slices.Contains(f.former.Ran, n.Key), "ran a replica earlier",
		[]string{PartMemory, PartDisk, PartTraffic, PartLogs, PartFiles}, nil)
	add(false, !isPresent && !ran && slices.Contains(f.former.HadCopy, n.Key), "kept a copy earlier", []string{PartDisk, PartFiles}, nil)
	_, isRemembered := f.former.LeftAt[n.Key]
	if !hasSecrets && !isPresent {
		leftWithThem := anySecret(func(s crdt.Secret) bool { return keepers.leftAfter(n.Key, time.Unix(s.SetAt, 0)) })
		// A node does not tell when it stopped using its disks, so only the history can show that the secrets are newer.
		hasSecrets = add(false, leftWithThem || storesDisks && !isRemembered && len(f.secrets) > 0, hadItsSecrets, []string{PartSecrets}, nil)
	}
	add(slices.Contains(spec.Leaving, n.Key), false, "is leaving", nil, allParts)

	operator := f.signed.OperatorOf(n.Key)
	isNamed, mayBeHost := spec.Names(n.Key, operator), spec.Names(n.Key, n.Operator) || f.hosts.Allows(n)
	hasPack := !isPresent && add(false, slices.Contains(n.Holds, spec.Pack), "has its pack", []string{PartFiles}, nil)
	if len(why) == 0 {
		add(isNamed, spec.Names(n.Key, n.Operator), "is a host, and has nothing yet", nil, allParts)
	} else if isNamed || (hasPack || hasSecrets) && mayBeHost {
		r = r.reading(nil, allParts)
		if isNamed && !isPresent {
			why = slices.Insert(why, 0, "is a host")
		}
	}
	canGet := add(len(f.secrets) > 0 && !hasSecrets && (isPresent || votes || hasPack && mayBeHost), false, canGetSecrets, nil, []string{PartSecrets})
	// The pack is the only trace of a former standby that the connected node does not remember.
	runsOnce := spec.Replicas == 1 || spec.Partition == appspec.PartitionFence
	add(false, canGet && hasPack && arePassedOn && !isRemembered && runsOnce, mayHaveHad, []string{PartSecrets}, nil)
	r.isFormer = !hasDataNow && hasData(r.Reads)
	_, isIngress := n.Labels[nodelabel.Ingress]
	add(false, isIngress && len(reach.IngressPorts(&spec)) > 0 && nodelabel.ServesSite(n.Labels, &spec), "is an ingress, "+seesTraffic, []string{PartTraffic}, nil)

	if named, err := stmt.OperatorsOf(n.OperatorsStatement, f.signed.Network(), n.Key); err == nil { // else it names none
		r.Operators = named
	}
	if !operator.IsZero() && !slices.Contains(r.Operators, operator) {
		r.Operators = append(r.Operators, operator)
	}
	r.Why = strings.Join(why, ", ")
	return r
}

// futureHosts lists the parties that can make a node a host, or become one.
func futureHosts(hosts hosting.List, root stmt.Key) (out []Reader) {
	spec := hosts.Spec
	for _, vouches := range spec.Vouches {
		if vouches.By == spec.Owner {
			continue
		}
		r := Reader{Kind: ReaderVoucher, Key: vouches.By, Why: "can make any node a host, by vouching for it"}
		if len(vouches.List) == 0 {
			r.Why = "is named as a host: it is a node that the connected node does not list, or a key that can vouch for nodes"
		}
		out = append(out, r.reading([]string{PartSettings}, allParts))
	}
	switch {
	case len(spec.Operators) == 0:
		willing := slices.DeleteFunc(slices.Clone(hosts.Nodes), func(n api.Node) bool { return n.Live == "dead" || !nodelabel.Welcomes(n.Labels, &spec) })
		why := "it names no hosts, so every node that joins may run it; " + phrase.Count(len(willing), "node") + " would now"
		out = append(out, Reader{Kind: ReaderAnyNode, Why: why}.reading([]string{PartFiles, PartSettings}, allParts))
	case spec.Labels[nodelabel.Hosts] == "": // a stored spec may name hosts without this label
		r := Reader{Kind: ReaderVoucher, Key: root, Name: "the network's root key", Why: "can make any node a host, by assigning it to a named operator"}
		out = append(out, r.reading([]string{PartSettings}, allParts))
	}
	return out
}

// limitReaders corrects the readers of a confidential instance, whose nodes have only ciphertext.
func limitReaders(readers []Reader, spec appspec.Spec, isLocked bool) []Reader {
	if spec.Grant == nil {
		return readers
	}
	traffic, inPlain := "and passes its site's traffic on, encrypted", []string{PartFiles, PartSettings}
	if len(reach.RawPorts(&spec)) > 0 {
		traffic, inPlain = "and sees the traffic of its public ports, except that of its site", append(inPlain, PartTraffic)
	}
	plain := func(parts []string) []string {
		return appinfo.MissingFrom(parts, appinfo.MissingFrom(allParts, inPlain))
	}
	for n, r := range readers {
		switch {
		case r.Kind == ReaderNode, r.Kind == ReaderVoucher, r.Kind == ReaderAnyNode:
			r.Why = strings.NewReplacer(", "+canGetSecrets, "", ", "+mayHaveHad, "", ", "+hasItsSecrets, "", ", "+hadItsSecrets, "", seesTraffic, traffic).Replace(r.Why)
			if r.Secrets && spec.Grant.Simulated {
				r.Why += "; UNPROTECTED: a host can forge evidence, and get its key"
				break
			} else if r.Secrets {
				r.Why += "; a host reads its pack and settings, but neither its data nor its secrets"
			}
			r = r.only(plain(r.Reads), plain(r.MayGet))
		case !isLocked:
		case r.Kind == ReaderOwner:
			r.Why += "; it is " + storerun.ConfidentialLocked + ", so only another release lets the owner in"
			r = r.only([]string{PartDisk, PartSecrets, PartFiles, PartSettings}, allParts)
		case slices.Contains(spec.Delegates, r.Key):
			r = r.only([]string{PartFiles, PartSettings}, allParts)
		default:
			r.Why += ", but not while it is " + storerun.ConfidentialLocked
			r = r.only([]string{PartFiles, PartSettings}, nil)
		}
		readers[n] = r
	}
	return readers
}
