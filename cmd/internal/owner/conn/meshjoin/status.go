// Package meshjoin runs this machine's interface on the mesh, makes its names resolve for every
// program, and checks both.
//
// The names go through systemd-resolved or resolvconf if a lookup proves that this works, and else
// into /etc/hosts, which has no SRV records. Writing /etc/resolv.conf would send every query of the
// machine through the mesh's server, and DHCP clients overwrite that file. A running interface
// describes itself in a file that every user can read.
//
// Guarantees: an interface that ends undoes its changes, and [Clean] undoes those of a killed one.
// A process outside init's network namespace changes neither the resolver nor /etc/hosts. If two
// interfaces have the same name for different addresses, the name leads to neither.
//
// Not guaranteed: that a name which is missing from /etc/hosts stays private. The machine then asks
// its usual DNS servers.
package meshjoin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
)

const (
	// PrivateDir has the sockets and the state of the interfaces. Only root can enter it.
	PrivateDir = "/run/form"
	// statusDir has a Status for each interface.
	statusDir = "/run/form-mesh"
	// KnownHosts lists the SSH host keys of the replicas under their names. The replicas of an instance
	// have different keys under one name, which ssh would otherwise report as an attack.
	KnownHosts = statusDir + "/known_hosts"
	hostsFile  = "/etc/hosts"
)

// Join describes an interface. It contains no secret.
type Join struct {
	Interface string         `json:"interface"`
	Network   stmt.NetworkID `json:"network"`
	Zone      string         `json:"zone"`
	Owner     stmt.Key       `json:"owner"`
	Device    stmt.Key       `json:"device"`
	Incoming  bool           `json:"incoming"`
	NoDNS     bool           `json:"no_dns"`
}

// Flags returns the flags of form net join that ask for j.
func (j Join) Flags() (flags []string) {
	if j.Interface != "" {
		flags = append(flags, "--interface", j.Interface)
	}
	if j.Incoming {
		flags = append(flags, "--incoming")
	}
	if j.NoDNS {
		flags = append(flags, "--no-dns")
	}
	return flags
}

// Location returns the place of the interface's socket. It needs root.
func (j Join) Location() (meshagent.Location, error) {
	return meshagent.LocationIn(PrivateDir, meshagent.Identity{Network: j.Network, Owner: j.Owner, Device: j.Device})
}

// ownName is a name for this machine, relative to the zone. It exists even without instances, and
// only this interface knows it, so it can test the resolver.
func (j Join) ownName() string { return names.Label(j.Device) + ".device" }

// Config configures [Run].
type Config struct {
	Join
	MeshAgent meshagent.Config // Log must be set; Run sets TUN
	Program   string           // see [Status]
	// Up is called once, in a goroutine of its own, when the interface and its Status exist. A node
	// need not have answered yet. An error ends the interface.
	Up func(ctx context.Context) error
}

// Status is the state of a running interface.
type Status struct {
	Join
	Addresses []netip.Addr `json:"addresses"`
	Program   string       `json:"program"` // the hash of the service's program; "" outside a service
	Synced    bool         `json:"synced"`  // the last request to a node succeeded
	Problem   string       `json:"problem"` // of that request; "" before the first one
	Revoked   bool         `json:"revoked"` // the owner does not list the device
	// Resolver is what makes the names resolve; ResolverProblem tells why nothing does.
	Resolver        string   `json:"resolver"`
	ResolverProblem string   `json:"resolver_problem"`
	Names           []Name   `json:"names"`
	Withheld        []Name   `json:"withheld"` // names that do not resolve; see shareNames
	Yielded         []string `json:"yielded"`  // those of them that another interface has too
}

// Name is a full name and its addresses.
type Name struct {
	Name      string       `json:"name"`
	Addresses []netip.Addr `json:"addresses"`
}

func statusFile(name string) string { return filepath.Join(statusDir, name+".json") }

// Running returns the interfaces that are up, in alphabetical order. It needs no root.
func Running() (all []Status, err error) {
	files, err := filepath.Glob(statusFile("*"))
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		var s Status
		err := jsonfile.Read(file, &s)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the interface has just ended
		}
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", file, err)
		}
		if s.isUp() {
			all = append(all, s)
		}
	}
	return all, nil
}

// Find returns the status of an interface, or nil if it is not up.
func Find(name string) (*Status, error) {
	all, err := Running()
	if i := slices.IndexFunc(all, func(s Status) bool { return s.Interface == name }); i >= 0 {
		return &all[i], nil
	}
	return nil, err
}

// isUp tells a status from one that a killed process has left: the interface ends with its process.
func (s Status) isUp() bool {
	i, err := net.InterfaceByName(s.Interface)
	if err != nil {
		return false
	}
	addrs, err := i.Addrs()
	return err == nil && slices.ContainsFunc(addrs, func(a net.Addr) bool {
		p, err := netip.ParsePrefix(a.String())
		return err == nil && slices.Contains(s.Addresses, p.Addr())
	})
}

// Exists reports whether this machine has a network interface of that name, of any kind.
func Exists(name string) bool {
	_, err := net.InterfaceByName(name)
	return err == nil
}
