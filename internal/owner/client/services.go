package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

// Compose services that share a VM are one instance, which is named after one of them. Find returns
// that instance under the name that was asked for, with api.Instance.Service set. Its ID means the
// whole VM.

// KindSharedVM marks the remarks that a command affects other services too.
const KindSharedVM progress.Kind = "shared-vm"

// ServicesOf returns the services that share the VM of an instance, or nil.
func ServicesOf(i api.Instance) []names.Service {
	return names.Services(cmp.Or(i.RunsIn, i.Name), i.Spec.Env)
}

// AsService returns an instance as one of its services. Other names leave it unchanged.
func AsService(i api.Instance, service string) api.Instance {
	for _, s := range ServicesOf(i) {
		if s.Name == service && s.Instance != "" {
			i.RunsIn, i.Name, i.Service = cmp.Or(i.RunsIn, i.Name), s.Instance, s.Name
		}
	}
	return i
}

// matchServices returns the services of this instance name.
func matchServices(all []api.Instance, name string) (found []api.Instance) {
	for _, i := range all {
		for _, s := range ServicesOf(i) {
			if s.Instance == name && (i.Name == name || !slices.ContainsFunc(all, func(o api.Instance) bool { return o.Name == name })) {
				found = append(found, AsService(i, s.Name))
			}
		}
	}
	return found
}

func listServiceInstances(i api.Instance) (all []string) {
	for _, s := range ServicesOf(i) {
		all = append(all, s.Instance)
	}
	return all
}

// setSpecServices marks a spec whose pack has services, and unmarks any other. It changes s.Labels in place.
func setSpecServices(s *crdt.Spec, root *store.Root) {
	var list []string
	for _, service := range root.Run.Services {
		list = append(list, service.Name)
	}
	if len(list) > 0 {
		value := names.FormatServices(strings.TrimPrefix(root.Name, root.Run.Project+"-"), list)
		s.Env = Edits{Set: map[string]string{names.ServicesVariable: value}}.ApplyTo(s.Env)
	} else if s.Env[names.ServicesVariable] != "" {
		s.Env = Edits{Drop: []string{names.ServicesVariable, guest.StoppedVariable}}.ApplyTo(s.Env)
	}
	if delete(s.Labels, plan.ServicesLabel); root.Run.NeedsServices() {
		s.Labels = Edits{Set: map[string]string{plan.ServicesLabel: plan.ServicesRun}}.ApplyTo(s.Labels)
	}
}

// RefuseFurtherService fails for a service that runs in the instance of another one. what names a
// change that only the compose file can make for it.
func RefuseFurtherService(i api.Instance, what string) error {
	if i.Service == "" || i.Name == i.RunsIn {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s runs in the VM of %s; nothing was changed", i.Name, i.RunsIn).
		Hint("change %s in the compose file, and run form up", what)
}

// refuseServiceName fails if a ship would take the traffic of a service in a shared VM, or replace that whole VM.
func refuseServiceName(all []crdt.Spec, name string) error {
	if at := slices.IndexFunc(all, func(s crdt.Spec) bool { return s.Name == name }); at >= 0 {
		all = all[at : at+1] // an instance of that name wins over another's service
	}
	for _, spec := range all {
		services := names.Services(spec.Name, spec.Env)
		if len(services) > 1 && slices.ContainsFunc(services, func(s names.Service) bool { return s.Instance == name }) {
			return usererr.Errorf(api.ExitUsage, "%s is a compose service that shares its VM with others; nothing was changed", name).
				Hint("change it in the compose file, and run: form up -d").Hint("or ship under another name")
		}
	}
	return nil
}

// RequireWholeSite fails for a further service of a VM, because the services share the site's password and log.
func RequireWholeSite(i api.Instance, what, command string) error {
	if i.Service == "" || i.Name == i.RunsIn {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s runs in the VM of %s, whose services have one %s", i.Name, i.RunsIn, what).
		Hint("name that instance, as in: %s %s", command, i.RunsIn)
}

// RequireWholeVMs fails if a list from Find has some of the services of a VM, but not all.
func RequireWholeVMs(list []api.Instance) error {
	for _, i := range list {
		all := listServiceInstances(i)
		for _, name := range all {
			if !slices.ContainsFunc(list, func(o api.Instance) bool { return o.ID == i.ID && (o.Service == "" || o.Name == name) }) {
				return usererr.Errorf(api.ExitUsage, "%s shares its VM and its volumes with %s; nothing was deleted", i.Name, name).
					Hint("to delete them together: form rm %s", strings.Join(all, " ")).
					Hint("or remove the service from the compose file, and run form up")
			}
		}
	}
	return nil
}

// NoteWholeVM tells that a command which names one service acts on all of its VM.
func NoteWholeVM(ctx context.Context, i api.Instance) {
	if all := listServiceInstances(i); i.Service != "" && len(all) > 1 {
		progress.Note(ctx, KindSharedVM, "this applies to %s, which share a VM", strings.Join(all, ", "))
	}
}

func listStoppedServices(env map[string]string) []string {
	return strings.FieldsFunc(env[guest.StoppedVariable], func(r rune) bool { return r == ',' })
}

// hasStoppedAlone reports whether all replicas of a shared VM run without a service.
func hasStoppedAlone(i api.Instance, service string) bool {
	return slices.Contains(listStoppedServices(i.Spec.Env), service) &&
		!slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Live != "dead" && r.Generation < i.Generation })
}

// setRunning stops or starts what i names: an instance, or one service of it.
func setRunning(ctx context.Context, s *crdt.Spec, i api.Instance, running bool) {
	before := listStoppedServices(s.Env)
	var stopped []string
	all := names.Services(s.Name, s.Env)
	for _, service := range all {
		if i.Service != "" && (service.Name == i.Service && !running || service.Name != i.Service && slices.Contains(before, service.Name)) {
			stopped = append(stopped, service.Name)
		}
	}
	wasStopped := s.Phase == crdt.PhaseStopped
	if s.Phase = crdt.PhaseRunning; !running && (wasStopped || i.Service == "" || len(stopped) == len(all)) {
		s.Phase, stopped = crdt.PhaseStopped, nil
	}
	switch {
	case slices.Equal(stopped, before):
		if wasStopped && running {
			NoteWholeVM(ctx, i)
		}
		return
	case len(stopped) == 0:
		s.Env = Edits{Drop: []string{guest.StoppedVariable}}.ApplyTo(s.Env)
	default:
		s.Env = Edits{Set: map[string]string{guest.StoppedVariable: strings.Join(stopped, ",")}}.ApplyTo(s.Env)
	}
	if s.Phase == crdt.PhaseRunning && i.Service != "" {
		progress.Note(ctx, KindSharedVM, "the services that share the VM of %s restart", i.Name)
	}
}

// restartService restarts one service in each replica. It returns false, and does nothing, if the
// service does not run; then the whole VM must start again.
func (c *Client) restartService(ctx context.Context, i api.Instance) (bool, error) {
	replicas, err := ReachableReplicas(i, Ref{Slot: -1})
	if i.Service == "" || err != nil || len(i.Spec.HeldFor) > 0 || i.Desired.Phase == string(crdt.PhaseStopped) || slices.Contains(listStoppedServices(i.Spec.Env), i.Service) {
		return false, nil
	}
	for _, r := range replicas {
		if err := c.runInGuest(ctx, i, Ref{Slot: r.Slot}, guest.ExecRequest{Argv: guest.RestartServiceCommand()}, nil, io.Discard); err != nil {
			return true, usererr.Errorf(ExitCode(err), "%s was not restarted: %w", i.Name, err).Hint("to restart its whole VM: form manage restart %s", i.ID)
		}
	}
	return true, nil
}

// boundedBuffer is a buffer for the output of a guest, which is not trusted.
type boundedBuffer struct{ data bytes.Buffer }

func (b *boundedBuffer) Write(p []byte) (int, error) {
	if b.data.Len()+len(p) > guest.MaxFrame {
		return 0, errors.New("the guest's answer is too long")
	}
	return b.data.Write(p)
}

// askServices returns the states of the services in an instance's best replica. It returns nil if
// the instance's own status tells enough, or the guest cannot be asked.
func (c *Client) askServices(ctx context.Context, i api.Instance, always bool) (all []guest.ServiceStatus) {
	current := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Generation >= i.Generation && r.Live != "dead" })
	fine := i.Status == api.StatusSuccess && i.Reason == "" && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Reason != "" })
	if fine && !always || !current || c.RequireOwner(i) != nil || c.cfg.KeyNeedsPrompt != nil && c.cfg.KeyNeedsPrompt() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*BriefSurveyTimeout)
	defer cancel()
	var out boundedBuffer
	err := c.runInGuest(ctx, i, Ref{Slot: -1}, guest.ExecRequest{Argv: guest.ServiceStatusCommand()}, nil, &out)
	if err == nil {
		err = json.Unmarshal(out.data.Bytes(), &all)
	}
	if err != nil {
		c.cfg.Logger.Debug("showing the status of the VM for its services", "instance", i.ID, "err", err)
		return nil
	}
	return all
}

// withServiceStatus replaces the status of a VM with that of the service that i names.
func withServiceStatus(i api.Instance, all []guest.ServiceStatus) api.Instance {
	at := slices.IndexFunc(all, func(s guest.ServiceStatus) bool { return s.Name == i.Service })
	ready := false
	switch {
	case slices.Contains(listStoppedServices(i.Spec.Env), i.Service):
		i.Desired.Phase, i.Code, i.Reason = string(crdt.PhaseStopped), codes.Stopped, "stopped"
	case at < 0:
		return i
	default:
		s := all[at]
		ready = s.Phase == guest.PhaseReady
		i.Status, i.Reason = api.StatusFailure, guest.ClipReason(s.Reason)
		i.Code = cmp.Or(codes.Code(guest.ClipReason(string(s.Why.Or(i.Reason).Code))), codes.Ready)
		if ready {
			i.Status = api.StatusSuccess
		} else if s.Phase == guest.PhaseStarting {
			i.Status = api.StatusPending
		}
	}
	i.Replicas = slices.Clone(i.Replicas)
	for n := range i.Replicas {
		if r := &i.Replicas[n]; ReplicaRank(*r) < NotRunning && r.Live != "dead" {
			r.Ready, r.Code, r.Reason = ready, i.Code, i.Reason
		}
	}
	return i
}

// DescribeService gives a result of Find the status of its service, if it names one.
func (c *Client) DescribeService(ctx context.Context, i api.Instance) api.Instance {
	if i.Service == "" {
		return i
	}
	return withServiceStatus(i, c.askServices(ctx, i, false))
}

// ListServices replaces each instance that runs services with an entry for each of them.
func (c *Client) ListServices(ctx context.Context, list []api.Instance) (out []api.Instance) {
	for _, i := range list {
		services := ServicesOf(i)
		if len(services) == 0 {
			out = append(out, i)
			continue
		}
		states := c.askServices(ctx, i, false)
		for _, s := range services {
			out = append(out, withServiceStatus(AsService(i, s.Name), states))
		}
	}
	return out
}

// AwaitService follows a wait for a VM, which stays ready while some of its services fail. It
// returns once the service that i names is ready too.
func (c *Client) AwaitService(ctx context.Context, i api.Instance) error {
	if i.Service == "" {
		return nil
	}
	_, err := c.Wait(ctx, i.ID, func(w *Waiting, now api.Instance) (bool, error) {
		now = withServiceStatus(AsService(now, i.Service), c.askServices(ctx, now, true))
		if now.Desired.Phase == string(crdt.PhaseStopped) {
			return false, usererr.Errorf(api.ExitFailed, "%s is stopped", i.Name).Hint("form manage start %s --wait", i.Name)
		}
		if now.Status == api.StatusFailure && w.Passed(w.Begun, restartGrace) {
			return false, usererr.Errorf(api.ExitFailed, "%s is not ready: %s", i.Name, now.Reason).Hint("%s", c.notReadyHint(i))
		}
		w.Passed(time.Now(), 2*time.Second) // a service may change without its VM
		return now.Status == api.StatusSuccess, nil
	})
	return err
}

// FilterServiceLog returns a line of a VM's log as the service that i names has written it. ok is
// false for a line of another service. Lines of the VM, and of the time before it was shared, count
// for the service that the instance is named after.
func FilterServiceLog(i api.Instance, l api.LogLine) (_ api.LogLine, ok bool) {
	if i.Service == "" {
		return l, true
	}
	if l.Text, ok = strings.CutPrefix(l.Text, guest.LogPrefix(i.Service)); ok {
		return l, true
	}
	return l, i.Name == i.RunsIn && !slices.ContainsFunc(ServicesOf(i), func(s names.Service) bool { return strings.HasPrefix(l.Text, guest.LogPrefix(s.Name)) })
}

func keepServiceLines(i api.Instance, past []pastLog) (kept []pastLog) {
	for _, p := range past {
		own := pastLog{logSource: p.logSource}
		for _, l := range p.lines {
			if l, ok := FilterServiceLog(i, l); ok {
				own.lines = append(own.lines, l)
			}
		}
		kept = append(kept, own)
	}
	return kept
}

// refuseSharedCommit fails for a VM with services, whose changes belong to several images.
func refuseSharedCommit(i api.Instance) error {
	if len(ServicesOf(i)) == 0 {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s shares its VM with other services, so its changes cannot become a pack", i.Name).
		Hint("add the changes to its Dockerfile, and run form up")
}

// DialService connects to a TCP port of the service that i names. dial connects to a port of its VM.
func DialService(ctx context.Context, i api.Instance, port int, dial func(port int) (net.Conn, error)) (net.Conn, error) {
	index := slices.IndexFunc(ServicesOf(i), func(s names.Service) bool { return s.Name == i.Service })
	switch {
	case index < 0, port == 22 && slices.Contains(i.Spec.Expose, "22/tcp"), port != 22 && port != guest.SpareSSHPort && guest.IsSSHPort(port):
		return dial(port)
	case guest.IsSSHPort(port):
		return dial(guest.ServiceSSHPort(index))
	}
	conn, err := dial(guest.GatePort)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var answer [1]byte
	if _, err = conn.Write(guest.GateRequest(i.Service, port)); err == nil {
		_, err = io.ReadFull(conn, answer[:])
	}
	if answer[0] == guest.GateOpen {
		return conn, nil
	}
	conn.Close()
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, cmp.Or(ctx.Err(), fmt.Errorf("connect to port %d of %s: %w", port, i.Name, err))
	}
	return nil, usererr.Errorf(api.ExitFailed, "nothing listens on port %d of %s", port, i.Name).Hint("form logs %s", i.Name)
}

// chooseService picks a service for a command that names only a shared VM: its own, or else the first.
func chooseService(i api.Instance) api.Instance {
	if all := ServicesOf(i); i.Service == "" && len(all) > 0 {
		own := slices.IndexFunc(all, func(s names.Service) bool { return s.Instance == i.Name })
		return AsService(i, all[max(own, 0)].Name)
	}
	return i
}

// readService returns the pack of an instance, reduced to the service that i names. It is nil for a base.
func (c *Client) readService(ctx context.Context, s *store.Store, i api.Instance) (*store.Root, error) {
	root, err := c.ReadPackRoot(ctx, s, i.Pack)
	if err != nil {
		return nil, fmt.Errorf("read the pack of %s: %w", i.Name, err)
	}
	if root != nil && root.Run.FindService(i.Service) != nil {
		root = root.ServiceAlone(root.Run.FindService(i.Service))
	}
	return root, nil
}

// keepServiceSecrets reduces the secrets of an instance to those of the service that i names.
func (c *Client) keepServiceSecrets(ctx context.Context, i api.Instance, all []Secret) (out []Secret, err error) {
	if i.Service == "" || i.Name == i.RunsIn {
		return all, nil // its agent ignores those of the others
	}
	var files []string
	if err := c.WithStore(ctx, func(s *store.Store) error {
		root, err := c.readService(ctx, s, i)
		if root != nil {
			files = root.Run.SecretNames()
		}
		return err
	}); err != nil {
		return nil, err
	}
	var opened []guest.Secret
	for _, s := range all {
		opened = append(opened, guest.Secret{Name: s.Name, Value: s.Value, Env: s.Env})
	}
	own, err := guest.SecretsOfService(opened, i.Service, false, files)
	for _, s := range own {
		out = append(out, Secret{Name: s.Name, Value: s.Value, Env: s.Env})
	}
	return out, err
}
