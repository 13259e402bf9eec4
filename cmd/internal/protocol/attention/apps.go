package attention

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// classifyStatus returns the kind of an instance's trouble, and the words that follow its name. The kind is "" if the
// instance is well, or on its way.
func classifyStatus(i api.Instance) (kind, words string) {
	ready, wanted := appinfo.Readiness(i)
	switch {
	case appinfo.IsStopped(i) && i.Status != api.StatusFailure:
		return "", ""
	case slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return p.NeedsOwner && !p.Successor.IsZero() }):
		return "needs-takeover", "needs a takeover by its owner"
	case i.HasCode(codes.Held), i.HasCode(codes.AwaitsSecrets):
		return "secrets-missing", "lacks secrets"
	case i.HasCode(codes.AwaitsKey):
		return "key-missing", "lacks its key"
	case i.Code == codes.NoIngress:
		return SiteUnreachable, "cannot be reached by visitors"
	case i.Code == codes.Undone:
		return "release-undone", "has returned to its previous release"
	case slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.CrashLoop && !r.Ready && r.Live != "dead" }):
		return "crash-loop", "crashes at every start"
	case i.Code == codes.NoMajority, appinfo.WaitsForDeadHost(i) && i.Code != codes.NeedsTakeover:
		return "waits-for-node", "waits for nodes that do not answer"
	case i.Code == codes.NoNode && len(i.Spec.Operators) > 0:
		return "shortage", "lacks a host for its replicas"
	case i.Code == codes.NoNode, i.Code == codes.NoMemory, i.Code == codes.OverQuota:
		return "shortage", "lacks room for its replicas"
	case i.Status == api.StatusFailure, i.HasCode(codes.FetchFailed), i.HasCode(codes.OlderDisk):
		return "failed", "has failed"
	case i.Code == codes.AwaitsData:
		return "data-missing", "waits for a restore"
	case i.Status == api.StatusPending && len(appinfo.DisplacedReplicas(i)) > 0:
		return AwaitsTakeover, ""
	case i.Status == api.StatusPending, slices.Contains(harmless, i.Code):
		return "", ""
	case ready < wanted:
		return "degraded", "runs with fewer replicas"
	case i.Code == codes.KeepsSize:
		return "keeps-size", "has more space than its release asks for"
	}
	return "remark", "serves, but reports a problem"
}

// harmless are the codes of a SUCCESS that needs no attention.
var harmless = []codes.Code{
	codes.Ready, codes.Stopped, codes.Stopping, codes.Completed, codes.SwitchedOff, codes.TaskAbandoned,
	codes.HandsOver, codes.Moving, codes.Switching, codes.StartsBeside, codes.FetchesPack,
}

func ofStatus(i api.Instance, queue takeoverQueue, names crdt.NodeNames) []Finding {
	kind, words := classifyStatus(i)
	switch kind {
	case "":
		return nil
	case AwaitsTakeover:
		return ofTakeovers(i, queue, names)
	}
	severity := Warning
	if ready, _ := appinfo.Readiness(i); ready == 0 || kind == SiteUnreachable || kind == "needs-takeover" { // its writes wait
		severity = Critical
	} else if kind == "keeps-size" {
		severity = Notice
	}
	text := i.Name + " " + words
	if i.Reason != "" {
		text += ": " + i.Reason
	}
	return []Finding{OfApp(severity, kind, i, text)}
}

// ofCopies reports data that is protected less than it should be. A replica without a holder has a status for that.
func ofCopies(i api.Instance, nodes int, names crdt.NodeNames) (found []Finding) {
	if appinfo.LacksCopies(i) && i.Spec.Replicate != appspec.ReplicateOff {
		found = append(found, OfApp(Notice, NoCopies, i, "the data of "+i.Name+" exists on one node only"))
	}
	ready, _ := appinfo.Readiness(i)
	for _, p := range i.Protection {
		name := ReplicaName(i, p.Slot)
		add := func(severity Severity, kind, text string) {
			f := OfApp(severity, kind, i, text)
			f.About, f.Protection = strconv.Itoa(p.Slot), &p
			found = append(found, f)
		}
		switch {
		case p.HolderAbsent, p.Waiting, p.Epoch == 0, appinfo.HasNoData(i, p.Slot):
		case p.LacksRoom && p.InStep > 0 && ready > 0:
			add(Warning, NoTakeover, name+" would stay down if its node died: "+p.Text)
		case p.InStep > 0 && p.InStep >= min(p.Wanted, nodes-1) && !p.Automatic:
			add(Notice, ManualTakeover, "if the node of "+name+" dies, a takeover needs its owner, because too few other nodes can vote")
		case p.InStep >= p.Wanted:
		case nodes == 1 && p.InStep == 0:
			add(Notice, NoCopies, "the data of "+name+" exists on one node only, because the swarm has no other")
		case p.InStep == 0:
			add(Critical, NoCopyInStep, name+" has no copy in step: "+describeStandbys(p, names))
		case p.InStep < nodes-1:
			add(Warning, CopiesMissing, name+" lacks a copy: "+describeStandbys(p, names))
		}
	}
	return found
}

// describeStandbys tells what is wrong with the standbys. p.Text would name the order for a takeover, which does
// not apply while the holder runs.
func describeStandbys(p api.Protection, names crdt.NodeNames) string {
	text := fmt.Sprintf("%d of %d standbys in step", p.InStep, p.Wanted)
	if p.OverQuota {
		text += ", as its owner's quota of disk allows no more"
	}
	for _, c := range p.Copies {
		if c.State == crdt.CopyInStep {
			continue
		}
		text += fmt.Sprintf("; the copy on %s is %s", names.Show(c.Node), strings.ReplaceAll(string(c.State), "-", " "))
		if c.Problem != "" {
			text += ": " + c.Problem
		}
	}
	return text
}

func ofSettings(i api.Instance, names crdt.NodeNames) (found []Finding) {
	if i.Simulated {
		found = append(found, OfApp(Warning, Unprotected, i, i.Name+" is "+appinfo.Unprotected))
	}
	if plain := listPlainValues(i); len(plain) > 0 {
		found = append(found,
			OfApp(Warning, PlainVariables, i, fmt.Sprintf("every member of the network can read these values of %s: %s", i.Name, strings.Join(plain, ", "))))
	}
	isOpen := reach.HasFormerDefault(i.Spec.Networks) && !i.Spec.Fence.Isolated
	if project := i.Spec.Env[appinfo.ProjectVariable]; project != "" && isOpen && i.Spec.Labels[nodelabel.Tasks] == "" {
		found = append(found, OfApp(Notice, OpenProject, i, fmt.Sprintf("your instances outside the project %s can reach every port of %s", project, i.Name)))
	}
	if i.NewerKernel != "" {
		found = append(found, OfApp(Notice, OutdatedBase, i, i.Name+" has an outdated base: the network has the kernel "+i.NewerKernel))
	}
	for _, host := range slices.Sorted(maps.Keys(i.OwnCertificates)) {
		if cert, text := i.OwnCertificates[host], i.Name+": your certificate of "+host; cert.Expired {
			found = append(found, OfApp(Critical, CertificateExpired, i, text+" has expired"))
		} else if cert.Due {
			found = append(found, OfApp(Warning, CertificateDue, i, text+" expires on "+cert.Expires.Format(time.DateOnly)))
		}
	}
	if i.Spec.Frozen {
		found = append(found, OfApp(Warning, Frozen, i, i.Name+" is frozen: two different statements were signed for one change"))
	}
	for _, k := range i.Spec.Leaving {
		found = append(found, OfApp(Notice, Leaving, i, fmt.Sprintf("%s is still leaving %s, which may be able to read it until then", i.Name, names.Show(k))))
	}
	if appinfo.LacksIngress(i) {
		severity := Notice // many networks have no ingress on purpose
		if len(i.Spec.Domains) > 0 {
			severity = Critical
		}
		found = append(found,
			OfApp(severity, SiteUnreachable, i, i.Name+" cannot be reached by visitors: no ingress serves it, or another instance competes for its name or port"))
	}
	// An own domain may lead to no other ingress than those that it has lost.
	if u, ok := lists.Find(i.Public, func(u api.PublicURL) bool { return u.Own && len(u.Silent) > 0 && !u.IsUnreachable() }); ok && !appinfo.IsStopped(i) {
		found = append(found, OfApp(Warning, IngressSilent, i,
			fmt.Sprintf("visitors reach %s at %s only if its name also leads to another ingress than %s", i.Name, u.URL, lists.Join(u.Silent, " and ", names.Show))))
	}
	return found
}

// listPlainValues names the variables and jobs that a stored spec has unsealed.
func listPlainValues(i api.Instance) []string {
	names := appinfo.ListPlainVariables(i.Spec.Env)
	for _, j := range i.Spec.Jobs {
		if j.SealedCommand == "" {
			names = append(names, "the command of the job "+j.Name)
		}
	}
	return names
}
