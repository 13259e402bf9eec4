package guests

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// RestartService restarts one service in each replica. It returns false, and does nothing, if the
// service does not run; then the whole VM must start again.
func RestartService(ctx context.Context, c *client.Client, i api.Instance) (bool, error) {
	replicas, err := c.ReachableReplicas(i, client.Ref{Slot: -1})
	isStopped := i.Desired.Phase == string(appspec.PhaseStopped) || slices.Contains(appinfo.ListStoppedServices(i.Spec.Env), i.Service)
	if i.Service == "" || err != nil || len(i.Spec.HeldFor) > 0 || isStopped {
		return false, nil
	}
	for _, r := range replicas {
		if err := Run(ctx, c, i, client.Ref{Slot: r.Slot}, guestwire.ExecRequest{Argv: guestwire.RestartServiceCommand()}, nil, io.Discard); err != nil {
			return true, usererr.Errorf(client.ExitCode(err), "%s was not restarted: %w", i.Name, err).Hint("to restart its whole VM: {form restart %s}", i.ID)
		}
	}
	return true, nil
}

// AskServices returns the states of the services in an instance's best replica. It returns nil if
// the instance's own status tells enough, or the guest cannot be asked.
func AskServices(ctx context.Context, c *client.Client, i api.Instance, always bool) (all []guestwire.ServiceStatus) {
	current := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Generation >= i.Generation && r.Live != "dead" })
	fine := i.Status == api.StatusSuccess && i.Reason == "" && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Reason != "" })
	if fine && !always || !current || c.RequireOwner(i) != nil || c.Config().KeyNeedsPrompt != nil && c.Config().KeyNeedsPrompt() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*client.BriefSurveyTimeout)
	defer cancel()
	out := bounded.Buffer{Max: guestwire.MaxFrame}
	err := Run(ctx, c, i, client.Ref{Slot: -1}, guestwire.ExecRequest{Argv: guestwire.ServiceStatusCommand()}, nil, &out)
	if err == nil {
		err = json.Unmarshal(out.Bytes, &all)
	}
	if err != nil {
		c.Logger().Debug("showing the status of the VM for its services", "instance", i.ID, "err", err)
		return nil
	}
	return all
}

// WithServiceStatus replaces the status of a VM with that of the service that i names.
func WithServiceStatus(i api.Instance, all []guestwire.ServiceStatus) api.Instance {
	at := slices.IndexFunc(all, func(s guestwire.ServiceStatus) bool { return s.Name == i.Service })
	ready := false
	switch {
	case slices.Contains(appinfo.ListStoppedServices(i.Spec.Env), i.Service):
		i.Desired.Phase, i.Code, i.Reason = string(appspec.PhaseStopped), codes.Stopped, "stopped"
	case at < 0:
		return i
	default:
		s := all[at]
		ready = s.Phase == guestwire.PhaseReady
		i.Status, i.Reason = api.StatusFailure, guestwire.ClipReason(s.Reason)
		i.Code = cmp.Or(codes.Code(guestwire.ClipReason(string(s.Why.Or(i.Reason).Code))), codes.Ready)
		if ready {
			i.Status = api.StatusSuccess
		} else if s.Phase == guestwire.PhaseStarting {
			i.Status = api.StatusPending
		}
	}
	i.Replicas = slices.Clone(i.Replicas)
	for n := range i.Replicas {
		if r := &i.Replicas[n]; appinfo.ReplicaRank(*r) < appinfo.NotRunning && r.Live != "dead" {
			r.Ready, r.Code, r.Reason = ready, i.Code, i.Reason
		}
	}
	return i
}

// DescribeService gives a result of Find the status of its service, if it names one.
func DescribeService(ctx context.Context, c *client.Client, i api.Instance) api.Instance {
	if i.Service == "" {
		return i
	}
	return WithServiceStatus(i, AskServices(ctx, c, i, false))
}

// ListServices replaces each instance that runs services with an entry for each of them.
func ListServices(ctx context.Context, c *client.Client, list []api.Instance) (out []api.Instance) {
	for _, i := range list {
		services := appinfo.ServicesOf(i)
		if len(services) == 0 {
			out = append(out, i)
			continue
		}
		states := AskServices(ctx, c, i, false)
		for _, s := range services {
			out = append(out, WithServiceStatus(appinfo.AsService(i, s.Name), states))
		}
	}
	return out
}

// DialService connects to a TCP port of the service that i names. dial connects to a port of its VM.
func DialService(ctx context.Context, i api.Instance, port int, dial func(port int) (net.Conn, error)) (net.Conn, error) {
	index := slices.IndexFunc(appinfo.ServicesOf(i), func(s names.Service) bool { return s.Name == i.Service })
	switch {
	case index < 0, port == 22 && slices.Contains(i.Spec.Expose, "22/tcp"), port != 22 && port != guestwire.SpareSSHPort && guestwire.IsSSHPort(port):
		return dial(port)
	case guestwire.IsSSHPort(port):
		return dial(guestwire.ServiceSSHPort(index))
	}
	conn, err := dial(guestwire.GatePort)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var answer [1]byte
	if _, err = conn.Write(guestwire.GateRequest(i.Service, port)); err == nil {
		_, err = io.ReadFull(conn, answer[:])
	}
	if answer[0] == guestwire.GateOpen {
		return conn, nil
	}
	conn.Close()
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, cmp.Or(ctx.Err(), fmt.Errorf("connect to port %d of %s: %w", port, i.Name, err))
	}
	return nil, usererr.Errorf(api.ExitFailed, "nothing listens on port %d of %s", port, i.Name).Hint("{form logs %s}", i.Name)
}

// ChooseService picks a service for a command that names only a shared VM: its own, or else the first.
func ChooseService(i api.Instance) api.Instance {
	if all := appinfo.ServicesOf(i); i.Service == "" && len(all) > 0 {
		own := slices.IndexFunc(all, func(s names.Service) bool { return s.Instance == i.Name })
		return appinfo.AsService(i, all[max(own, 0)].Name)
	}
	return i
}

// ReadService returns the pack of an instance, reduced to the service that i names. It is nil for a base.
func ReadService(ctx context.Context, c *client.Client, s *store.Store, i api.Instance) (*rootnode.Root, error) {
	root, err := c.ReadPackRoot(ctx, s, i.Pack)
	if err != nil {
		return nil, fmt.Errorf("read the pack of %s: %w", i.Name, err)
	}
	if root != nil && root.Run.FindService(i.Service) != nil {
		root = root.ServiceAlone(root.Run.FindService(i.Service))
	}
	return root, nil
}
