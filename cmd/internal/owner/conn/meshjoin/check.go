package meshjoin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/names"
)

const (
	lookupTimeout = 10 * time.Second
	// settleTimeout is how long a new interface may take to hear from a node.
	settleTimeout = 30 * time.Second
)

// lookUp resolves a name as programs on this machine do. Go's resolver only imitates the C library,
// so it serves only where getent is missing.
func lookUp(ctx context.Context, name string) (addrs []netip.Addr, err error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, "getent", "ahosts", name).Output()
	if errors.Is(err, exec.ErrNotFound) {
		return net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	}
	for word := range strings.FieldsSeq(string(out)) {
		if a, err := netip.ParseAddr(word); err == nil {
			addrs = append(addrs, a)
		}
	}
	return addrs, err
}

// verify returns nil if the name resolves on this machine, and only to its own addresses.
func (n Name) verify(ctx context.Context) error {
	addrs, err := lookUp(ctx, n.Name)
	if err != nil || len(addrs) == 0 {
		return fmt.Errorf("%s does not resolve", n.Name)
	}
	for _, a := range addrs {
		if !slices.Contains(n.Addresses, a.Unmap()) {
			return fmt.Errorf("%s resolves to %s, which is not its address on the mesh", n.Name, a)
		}
	}
	return nil
}

// Await returns the status of a new interface once a node has answered, or else after settleTimeout.
func Await(ctx context.Context, name string) (*Status, error) {
	giveUp, looks := time.After(settleTimeout), time.NewTicker(50*time.Millisecond)
	defer looks.Stop()
	for {
		s, err := Find(name)
		if s == nil || s.Synced {
			return s, err
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-giveUp:
			return s, nil
		case <-looks.C:
		}
	}
}

// Example returns the shortest name of an instance that is up, or "".
func (s Status) Example() string {
	isMachine := func(n Name) bool {
		return strings.HasSuffix(n.Name, "."+names.Nodes+"."+s.Zone) || n.Name == s.ownName()+"."+s.Zone
	}
	if i := slices.IndexFunc(s.Names, func(n Name) bool { return !isMachine(n) }); i >= 0 {
		return s.Names[i].Name
	}
	return ""
}

// CheckInterface tells whether the interface knows its peers. rejoin is the command that sets it up anew.
func (s Status) CheckInterface(rejoin string) api.Check {
	c := api.Check{Name: "mesh-interface", State: "fail"}
	switch {
	case s.Revoked:
		c.Detail = fmt.Sprintf("%s reaches nothing, because its device %s was revoked", s.Interface, s.Device)
		c.Fix = "join as a new device: " + rejoin
	case !s.Synced:
		c.Detail = fmt.Sprintf("%s is up, but hears from no node: %s", s.Interface, cmp.Or(s.Problem, "it is still connecting"))
		c.Fix = "it keeps trying; if all nodes have new addresses, store a new ticket with form kit init --ticket, and run: " + rejoin
	default:
		c.State, c.Detail = "ok", fmt.Sprintf("%s is up, with the address %s", s.Interface, s.Addresses[0])
	}
	return c
}

// CheckNames asks this machine's resolver for a name of the interface.
func (s Status) CheckNames(ctx context.Context) api.Check {
	c := api.Check{Name: "mesh-names", State: "ok"}
	if s.NoDNS {
		c.Detail = "names are not set up, because of --no-dns"
		return c
	}
	name := Name{s.ownName() + "." + s.Zone, s.Addresses}
	example := s.Example()
	if i := slices.IndexFunc(s.Names, func(n Name) bool { return n.Name == example }); i >= 0 {
		name = s.Names[i]
	}
	err := name.verify(ctx)
	switch {
	case err != nil:
		c.State, c.Detail = "fail", strings.TrimSuffix(err.Error()+": "+s.ResolverProblem, ": ")
		c.Fix = `make /etc/hosts writable, remove other entries for the name from it, and put "files" first in the line "hosts:" of /etc/nsswitch.conf; the interface tries again every minute`
	case len(s.Yielded) > 0:
		c.State, c.Detail = "warn", fmt.Sprintf("%s of %s, such as %s, lead nowhere, because another interface has them too",
			phrase.Count(len(s.Yielded), "name"), s.Interface, s.Yielded[0])
		c.Fix = "give the instances different names, or use their addresses from form status"
	case example == "":
		c.Detail = fmt.Sprintf("names in %s resolve, through %s; the interface knows of no ready instance", s.Zone, s.Resolver)
	default:
		c.Detail = fmt.Sprintf("%s resolves, through %s", name.Name, s.Resolver)
	}
	return c
}
