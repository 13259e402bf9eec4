package main_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/jobs"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// play runs a sequence. A killed command may be done or not, and two at once may count in either order. So play
// keeps all worlds that are possible, and fails if the swarm matches none. It skips commands that do not fit.
func (s *swarm) play(steps sequence) error {
	worlds, began := []world{newWorld()}, time.Now()
	for _, all := range steps {
		all = slices.DeleteFunc(all, func(c command) bool {
			return slices.ContainsFunc(worlds, func(w world) bool { return !c.fits(w) })
		})
		if len(all) == 0 {
			continue
		}
		fmt.Printf("%5.1fs %v\n", time.Since(began).Seconds(), all)
		endWatch := s.watchPrivateSites(worlds, all)
		possible, err := s.runStep(worlds, all)
		if err == nil {
			worlds, err = s.awaitMatch(worlds, possible, all)
		}
		if err := errors.Join(err, endWatch()); err != nil || len(worlds) == 0 {
			return err
		}
		if err := errors.Join(s.writeRow(all[0].n), s.allowDeploys(worlds[0])); err != nil {
			return err
		}
		for i, w := range worlds {
			worlds[i] = w.withRow(all[0].n)
		}
	}
	return errors.Join(s.tryPasswords(worlds[0]), s.tryPacksAsSecondOwner())
}

// runStep runs the commands of a step, and returns the worlds that their exit codes allow.
func (s *swarm) runStep(worlds []world, all step) (possible []world, err error) {
	results := make([]error, len(all))
	var running sync.WaitGroup
	for i, c := range all {
		entry := s.nodeOf(all[0].kit)
		if c.distance != "" {
			entry = s.nodeOf(c.kit)
			s.net.holdGossip(delays[c.distance])
		}
		running.Go(func() { results[i] = s.runCommand(c, entry) })
	}
	running.Wait()
	for i, c := range all {
		isDoneAlready := results[i] == nil && len(all) > 1 && all[0].verb == all[1].verb
		if c.isForbidden() && !isDoneAlready && !errors.Is(results[i], errKilled) && client.ExitCode(results[i]) != api.ExitNotAllowed {
			return nil, fmt.Errorf("%v must be refused, and got: %v", c, results[i])
		}
	}
	c, result := all[0], results[0]
	// A new instance needs form until a node has its secrets.
	if errors.Is(result, errKilled) && (verbs[c.verb].is(repeated) || !worlds[0].apps[c.app].exists()) {
		// The exit code does not count: the command may refuse because nothing is left to do.
		s.awaitRest()
		c.killedAfter = 0
		fmt.Println("       again, with exit code", client.ExitCode(s.runCommand(c, s.nodeOf(c.kit))))
		result = nil
	}
	for _, w := range worlds {
		switch done := w.after(c); {
		case len(all) > 1:
			possible = slices.Concat(possible, inOrder(w, c, result, all[1], results[1]), inOrder(w, all[1], results[1], c, result))
		case errors.Is(result, errKilled) || c.isForbidden():
			possible = append(possible, done, w)
		case c.kit == ci && verbs[c.verb].is(mayNeedOwner) && client.ExitCode(result) == api.ExitNotAllowed:
			possible = append(possible, w)
		case (result != nil) == (verbs[c.verb].is(releases) && done.apps[c.app].isUndone()):
			possible = append(possible, done)
		}
	}
	if len(possible) == 0 {
		return nil, fmt.Errorf("%v must not exit with %d", c, client.ExitCode(result))
	}
	return possible, nil
}

// inOrder returns the worlds after two commands that ran at once, if they count in this order.
func inOrder(w world, first command, firstResult error, second command, secondResult error) []world {
	between := outcomes([]world{w}, first, firstResult)
	if verbs[first.verb].is(releases) && verbs[second.verb].is(releases) { // the first release may never serve
		done := w.after(first).apps[first.app]
		between = append(between, w.with(first.app, func(a *app) { a.failed = cmp.Or(done.failed, done.serves) }))
	}
	return outcomes(between, second, secondResult)
}

// outcomes returns the worlds after a command that ran beside another. If it has failed, it may be done or not.
func outcomes(before []world, c command, result error) (after []world) {
	for _, w := range before {
		after = append(after, w.after(c))
		if result != nil {
			after = append(after, w)
		}
	}
	return after
}

// awaitRest gives the nodes time to act on what a command has left, so that a late change is seen too.
func (s *swarm) awaitRest() { time.Sleep(time.Second) }

// awaitMatch returns those of the worlds that the swarm matches once it has settled. It returns none, and no
// error, after a merge that the model cannot follow.
func (s *swarm) awaitMatch(before, possible []world, all step) (matching []world, err error) {
	s.awaitRest()
	s.noteDomains(possible)
	var got map[string]facts
	var nearest []string
	err = retry(func() (err error) {
		if got, err = s.observe(s.nodes[all[0].n%len(s.nodes)]); err != nil {
			return err
		}
		for i, w := range possible {
			wrong := w.differences(got)
			if i == 0 || len(wrong) < len(nearest) {
				nearest = slices.Sorted(maps.Values(wrong))
			}
			if len(wrong) == 0 && !slices.ContainsFunc(matching, func(o world) bool { return reflect.DeepEqual(o, w) }) {
				matching = append(matching, w)
			}
		}
		if s.isMerge(got, before, possible, all) {
			matching = nil // even if the values match, the order of the releases' records is open
		} else if len(matching) == 0 {
			return errors.New(strings.Join(nearest, "\n       "))
		}
		return nil
	})
	return matching, err
}

// isMerge reports whether two commands that were cut off have left what the nodes promise for a partition. Two
// releases merge value by value, only one value of a secret survives, and the status names a change that a new
// root has omitted.
func (s *swarm) isMerge(got map[string]facts, before, possible []world, all step) bool {
	if len(all) == 1 || all[1].distance != cut {
		return false
	}
	if slices.ContainsFunc(s.nodes, (*node).reportsOmission) || all.has("secret") && (all.has("ship") || all.has("ship-broken")) {
		possible = slices.Concat(possible, before)
	} else if !verbs[all[0].verb].is(releases) || !verbs[all[1].verb].is(releases) {
		return false
	}
	for _, w := range possible { // a release that works may get values of one that does not
		possible = append(possible, w.with(all[0].app, func(a *app) { a.serves = cmp.Or(a.failed, a.serves) }))
	}
	unexplained := possible[0].differences(got)
	for _, w := range possible {
		wrong := w.differences(got)
		maps.DeleteFunc(unexplained, func(fact, _ string) bool { return wrong[fact] == "" })
	}
	if len(unexplained) == 0 {
		fmt.Println("       the two commands have merged, so the sequence ends")
	}
	return len(unexplained) == 0
}

func (n *node) reportsOmission() bool {
	return slices.ContainsFunc(n.state.View().Instances(), func(s appspec.Spec) bool { return len(n.state.Omitted(s.ID)) > 0 })
}

// differences describes the wrong facts, by app and fact.
func (w world) differences(seen map[string]facts) map[string]string {
	wrong := map[string]string{}
	for _, name := range appNames {
		got, want := seen[name], w.facts(name)
		both := maps.Clone(want)
		maps.Copy(both, got)
		for fact := range both {
			if got[fact] != want[fact] {
				wrong[name+fact] = fmt.Sprintf("%s: %s: got %q, want %q", name, fact, got[fact], want[fact])
			}
		}
	}
	return wrong
}

// observe returns the facts of each app, as its guest has them and one node shows them. It fails until the
// apps have settled.
func (s *swarm) observe(at *node) (map[string]facts, error) {
	ctx := context.Background()
	if err := cmp.Or(s.checkAgreement(), s.checkConfirmed(ctx), s.checkToolRuns()); err != nil {
		return nil, err
	}
	instances, err := at.api.Instances(ctx, nil)
	if err != nil {
		return nil, err
	}
	seen, guests := map[string]facts{}, s.listGuests()
	for _, i := range instances {
		name, own := appOf(i), guests[i.ID]
		delete(guests, i.ID)
		if name == "" {
			continue
		} else if seen[name] != nil {
			return nil, fmt.Errorf("two instances run %s", name)
		}
		seen[name] = facts{}
		if err := s.describe(ctx, at, i, own, seen[name]); err != nil {
			return nil, fmt.Errorf("%s: %w", i.Name, err)
		}
	}
	if len(guests) > 0 {
		return nil, errors.New("the guest of a deleted instance runs")
	}
	return seen, nil
}

// checkConfirmed fails while a node doubts the claims of one that has just returned.
func (s *swarm) checkConfirmed(ctx context.Context) error {
	for _, n := range s.nodes {
		instances, err := n.api.Instances(ctx, nil)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(instances, func(i api.Instance) bool { return i.HasCode(codes.Unconfirmed) }) {
			return fmt.Errorf("%s doubts a claim", n.cfg.Name)
		}
	}
	return nil
}

// appOf returns "" for those instances of the proxy's project that have no site.
func appOf(i api.Instance) string {
	switch {
	case !strings.HasPrefix(i.Name, proxyProject):
		return i.Name
	case (len(i.Public) > 0 || i.Spec.Private && len(i.Spec.Expose) > 0) && i.Desired.Phase != string(appspec.PhaseStopped):
		return proxy
	}
	return ""
}

func (s *swarm) describe(ctx context.Context, at *node, i api.Instance, guests []fakeGuest, f facts) error {
	if err := checkSettled(i); err != nil {
		return err
	}
	f.set("guests", len(guests))
	for _, g := range guests {
		if len(i.Spec.Operators) > 0 && !slices.Contains(i.Spec.Operators, g.node.key) {
			return fmt.Errorf("it runs on %s, which is none of its hosts", g.node.cfg.Name)
		}
		if err := g.describe(f); err != nil {
			return err
		}
	}
	get := func(host string) string {
		return strings.Replace(s.visit(ctx, at, host, 0), appspec.VMID(i.ID, 0), appOf(i), 1)
	}
	f.set("GET its public name", get(publicName(i.Name)))
	f.set("is private", i.Spec.Private)
	f.set("network", strings.Join(lists.Filter(i.Spec.Networks, func(name string) bool { return strings.HasPrefix(name, addedNetwork) }), ","))
	if project := i.Spec.Env[appinfo.ProjectVariable]; project != "" && slices.Contains(reach.NetworksOf(&appspec.Spec{
		Networks: i.Spec.Networks,
	}), reach.DefaultNetwork) {
		return fmt.Errorf("every plain instance reaches the project %s", project)
	}
	for _, host := range s.domains[appOf(i)] {
		if answer := get(host); answer != "404" {
			f.set("GET "+host, answer)
		}
	}
	if err := cmp.Or(s.describePassword(at, i, f), s.checkSecondOwner(ctx, i)); err != nil {
		return err
	}
	s.describePolicy(ctx, i, f)
	if appOf(i) != proxy {
		secret, err := secrets.Read(ctx, s.owner, i, "TOKEN")
		if err != nil {
			return err
		}
		f.set("form secret get", string(secret.Value))
	}
	report, err := jobs.Report(ctx, s.owner, i)
	for _, j := range report.Jobs {
		f.set("job "+strings.TrimPrefix(j.Name, j.Service+"-"), strings.TrimPrefix(strings.Join(j.Command, "|"), "echo|number "))
	}
	return err
}

func (s *swarm) describePassword(at *node, i api.Instance, f facts) error {
	password, err := secrets.OpenVerifier(keyOf(laptop), at.state.View().Secrets(i.ID))
	f.set("password", password.User)
	return err
}

func checkSettled(i api.Instance) error {
	if len(i.Replicas) != 1 || !i.Replicas[0].Ready || i.Replicas[0].OnTrial && i.Replicas[0].Undone == "" || i.Status == api.StatusPending || len(i.Spec.Leaving) > 0 {
		return fmt.Errorf("it does not settle: %s, with %d replicas: %s", i.Status, len(i.Replicas), i.Reason)
	}
	for _, p := range i.Protection {
		if p.InStep < p.Wanted && p.InStep+1 != len(i.Spec.Operators) {
			return fmt.Errorf("it lacks copies: %s", p.Text)
		}
	}
	return nil
}

// noteDomains remembers each domain that an app may ever have had, so that visitors try the removed ones too.
func (s *swarm) noteDomains(worlds []world) {
	for _, w := range worlds {
		for name := range w.apps {
			for fact := range w.facts(name) {
				if host := strings.TrimPrefix(fact, "GET "); strings.HasSuffix(host, ".test") && !slices.Contains(s.domains[name], host) {
					s.domains[name] = append(s.domains[name], host)
				}
			}
		}
	}
}

func (s *swarm) describePolicy(ctx context.Context, i api.Instance, f facts) {
	for _, cert := range i.OwnCertificates {
		f.set("certificate", cert.Expires.Sub(certificateEpoch).Seconds())
	}
	var hosts []string
	for _, n := range s.nodes {
		if slices.Contains(i.Spec.Operators, n.key) {
			hosts = append(hosts, n.cfg.Name)
		}
	}
	f.set("hosts", hosts)
	if appOf(i) == proxy {
		return
	}
	f.set("copies", "off")
	f.set("copies", i.Spec.Replicate)
	for _, status := range backups.Statuses(ctx, s.owner, i) {
		f.set("hours between backups", status.Follows.EverySeconds/3600)
		f.set("backups may be on its disk", status.SameDiskAccepted)
	}
	f.set("jobs are paused", i.Spec.JobsPaused)
	f.set("release is undone", i.Replicas[0].Undone != "")
}

// visit returns the status of a site at an ingress, and after 200 the ID of the VM that answered. It comes through a
// proxy that ends HTTPS.
func (s *swarm) visit(ctx context.Context, at *node, host string, password int) string {
	return s.visitBy(ctx, "https", at, host, password)
}

func (s *swarm) visitBy(ctx context.Context, scheme string, at *node, host string, password int) string {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+at.ip, nil)
	if err != nil {
		return err.Error()
	}
	r.Header.Set("X-Forwarded-Proto", scheme)
	r.Host = host
	if password != 0 {
		login := loginOf(password)
		r.SetBasicAuth(login.User, login.Password)
	}
	response, err := (&http.Transport{DialContext: s.outside.DialContext, DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Sprint(response.StatusCode)
	}
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return err.Error()
	}
	return "200 " + strings.TrimSpace(strings.TrimPrefix(string(body), "hello from "))
}

// watchPrivateSites visits each site that must stay closed throughout a step. end fails if one was open.
func (s *swarm) watchPrivateSites(worlds []world, all step) (end func() error) {
	for _, c := range all {
		worlds = outcomes(worlds, c, errKilled)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var visitors sync.WaitGroup
	var opened atomic.Value
	for _, name := range appNames {
		isPrivate := func(w world) bool { return w.apps[name].password != 0 || w.apps[name].isPrivate }
		isOpen := func(w world) bool { return w.apps[name].exists() && !isPrivate(w) }
		if !slices.ContainsFunc(worlds, isPrivate) || slices.ContainsFunc(worlds, isOpen) {
			continue
		}
		hosts := append([]string{publicName(name)}, s.domains[name]...)
		if isProject(name) {
			hosts = append(hosts, publicName(renameService(name)))
		} else if name == proxy {
			hosts = append(hosts, publicName(renamedProxy), publicName(proxyProject+"-db"))
		}
		for _, host := range hosts {
			visitors.Go(func() {
				for turn := 0; wakeup.Sleep(ctx, time.Duration(turn)*100*time.Millisecond); turn++ {
					if strings.HasPrefix(s.visit(ctx, s.nodes[turn%len(s.nodes)], host, 0), "200") {
						opened.Store(host)
					}
				}
			})
		}
	}
	return func() error {
		cancel()
		visitors.Wait()
		if opened.Load() != nil {
			return fmt.Errorf("%s has let a visitor in, although it is private or has a password", opened.Load())
		}
		return nil
	}
}

// tryPasswords runs only at the end, because a host needs 0.1 s for the hash.
func (s *swarm) tryPasswords(w world) error {
	ctx, at := context.Background(), s.nodes[0]
	instances, err := at.api.Instances(ctx, nil)
	for _, i := range instances {
		if password := w.apps[appOf(i)].password; password != 0 && !i.Spec.Private {
			if got := s.visit(ctx, at, publicName(i.Name), password); !strings.HasPrefix(got, "200") {
				return fmt.Errorf("%s answers %s to a visitor with password %d", i.Name, got, password)
			}
			if got := s.visitBy(ctx, "http", at, publicName(i.Name), password); got != "403" {
				return fmt.Errorf("%s answers %s to its password over plain HTTP", i.Name, got)
			}
		}
	}
	return err
}
