package main_test

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing/synctest"
	"time"

	formd "github.com/formthefog/formation/cmd/formd"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
)

// swarm is three nodes, each of them an ingress, and the kits of one owner. A second owner is a member too.
type swarm struct {
	dir, downloads string
	net            network
	outside        *process // of visitors and observers
	nodes          []*node
	ticket         stmt.Ticket
	owner          *client.Client      // observes
	secondOwner    *client.Client      // a member that tries to read the apps
	scopes         []string            // of the limited key
	domains        map[string][]string // by app; see noteDomains
	nodeBackups    map[string]string   // by app: the ID of its last backup, if a node has made that
	webhook        inbox
	tool           tool
	edit           atomic.Int64              // the version that a user has written into a guest by hand
	migrated       atomic.Pointer[migration] // nil unless an app's data fits only one pack
}

type node struct {
	cfg     config.Config
	ip      string
	key     stmt.Key
	address string
	api     *api.Client // over its local socket
	state   *statesync.Replica
	vms     *vmhost.Fake
	kill    func() error
	// diskFault is what the probes of its disk meet. Its files are still written.
	diskFault atomic.Int64 // a syscall.Errno
}

// diskHangs is a diskFault.
const diskHangs = syscall.ETIMEDOUT

func (n *node) probeDisk() error {
	for n.diskFault.Load() == int64(diskHangs) {
		time.Sleep(time.Second)
	}
	if fault := n.diskFault.Load(); fault != 0 {
		return syscall.Errno(fault)
	}
	return nil
}

func keyOf(kit string) ed25519.PrivateKey {
	seed := sha256.Sum256(fmt.Append(nil, kit == ci))
	return ed25519.NewKeyFromSeed(seed[:])
}

func startSwarm(dir, downloads string, nodes int) (s *swarm, err error) {
	s = &swarm{dir: dir, downloads: downloads, domains: map[string][]string{}, nodeBackups: map[string]string{}, tool: tool{runs: map[string]bool{}}}
	s.outside = s.net.newProcess("10.0.2.1")
	if err := os.Mkdir(filepath.Join(dir, "nas"), 0o700); err != nil {
		return nil, err
	}
	for range nodes {
		if _, err := s.addNode(func(*config.Config) {}); err != nil {
			return nil, err
		}
	}
	for _, kit := range kitNames {
		if err := s.resetKit(kit); err != nil {
			return nil, err
		}
	}
	return s, s.awaitNodes()
}

// addNode starts a node with changed settings. The first one founds the network.
func (s *swarm) addNode(change func(*config.Config)) (*node, error) {
	n := s.newNode(len(s.nodes) + 1)
	if len(s.nodes) > 0 {
		n.cfg.Join = s.ticket.String()
	}
	change(&n.cfg)
	if err := s.start(n); err != nil {
		return nil, err
	}
	// No operator has set backup-dir. All nodes still see the same backups.
	if err := os.Symlink(filepath.Join(s.dir, "nas"), filepath.Join(n.cfg.Data, "backups")); err != nil {
		return nil, err
	}
	if s.nodes = append(s.nodes, n); len(s.nodes) > 1 {
		return n, nil
	}
	text, err := os.ReadFile(n.cfg.InviteFile)
	if err == nil {
		s.ticket, err = stmt.ParseTicket(strings.TrimSpace(string(text)))
	}
	return n, err
}

// allowDeploys gives the limited key the scopes of all apps, once a new one exists.
func (s *swarm) allowDeploys(w world) error {
	var scopes []string
	for name, a := range w.apps {
		if a.exists() && name != proxy {
			scopes = append(scopes, "deploy:"+name)
		}
	}
	if len(appinfo.MissingFrom(scopes, s.scopes)) == 0 {
		return nil
	}
	may, err := crdt.NewScopes(scopes...)
	if err != nil {
		return err
	}
	s.scopes = scopes
	err = admin.SetDevice(context.Background(), s.owner, crdt.Device{Key: stmt.KeyOf(keyOf(ci)), Name: ci, May: may})
	return errors.Join(err, retry(s.checkAgreement))
}

func (s *swarm) checkAgreement() error {
	synctest.Wait()
	if slices.ContainsFunc(s.nodes, func(n *node) bool { return n.state.Fingerprint() != s.nodes[0].state.Fingerprint() }) {
		return errors.New("the nodes have different statements")
	}
	return nil
}

func (s *swarm) newNode(number int) *node {
	c, ip := config.Default(config.Env{Getenv: func(string) string { return s.dir }}), fmt.Sprint("10.0.0.", number)
	c.Name, c.Operator = fmt.Sprint("n", number), []string{stmt.KeyOf(keyOf(laptop)).String()}
	c.Data, c.InviteFile = filepath.Join(s.dir, c.Name), filepath.Join(s.dir, "ticket")
	c.Listen, c.NoMDNS, c.NoPortmap = []string{"/ip4/" + ip + "/tcp/4001"}, true, true
	c.Web, c.Gateway, c.Mesh, c.IngressHTTPS, c.PasswordFile = config.Off, config.Off, config.Off, config.Off, config.Off
	c.Ingress, c.IngressHTTP, c.IngressDomain, c.IngressTrustedProxy = true, ip+":80", []string{"apps.test"}, []string{"10.0.0.0/8"}
	c.VMDriver, c.CPUs, c.Memory, c.Disk = vmhost.DriverFake, 8, 16<<30, 100<<30
	c.TakeoverDelay, c.LogLevel = config.Duration(time.Second), cmp.Or(os.Getenv(logVariable), "error")
	return &node{cfg: c, ip: ip}
}

// readyLine receives a node's standard output.
type readyLine chan struct{}

func (r readyLine) Write(b []byte) (int, error) { close(r); return len(b), nil }

func (s *swarm) start(n *node) error {
	p, vms, log := s.net.newProcess(n.ip), &vmhost.Fake{DataFiles: []string{indexFile}, Script: s.runApp, Changes: s.archiveEdit}, io.Discard
	if os.Getenv(logVariable) != "" {
		log = os.Stdout
	}
	socket, err := p.Listen("tcp", n.ip+":1")
	if err != nil {
		return err
	}
	ready := make(readyLine)
	state, ended := formd.StartSimulated(p.alive, n.cfg, p, socket, vms, n.probeDisk, s.webhook.reachedFrom(n), ready, log)
	select {
	case <-ready:
	case err := <-ended:
		return fmt.Errorf("start %s: %w", n.cfg.Name, err)
	}
	n.state, n.vms, n.kill = state, vms, func() error {
		p.kill()
		err := <-ended
		for _, vm := range vms.Ready() {
			vms.Kill(vm.ID, "its host died")
		}
		return err
	}
	n.api = api.NewClient(func(ctx context.Context) (net.Conn, error) { return s.outside.DialContext(ctx, "tcp", n.ip+":1") })
	self, err := n.api.Node(p.alive)
	n.key, n.address = self.Node.Key, n.cfg.Listen[0]+"/p2p/"+self.Node.Key.String()
	return err
}

// awaitNodes waits until every node sees the others alive, and connects the owner again.
func (s *swarm) awaitNodes() error {
	err := retry(func() error {
		for _, n := range s.nodes {
			seen, err := n.api.Nodes(context.Background())
			if err != nil || len(seen) < len(s.nodes) || slices.ContainsFunc(seen, func(o api.Node) bool { return o.Live != "alive" }) {
				return errors.Join(fmt.Errorf("%s does not see all nodes alive", n.cfg.Name), err)
			}
		}
		return nil
	})
	if err == nil && s.secondOwner != nil {
		err, s.secondOwner = s.secondOwner.Close(), nil
	}
	if err == nil && s.owner != nil {
		err = s.owner.Close()
	}
	if err == nil {
		s.owner, err = client.Dial(context.Background(), s.configOf(laptop, s.nodes[0], s.outside))
	}
	return err
}

// patience limits each command and each wait, in virtual time.
const patience = 2 * time.Minute

// retry calls check until it succeeds, and otherwise returns its last error.
func retry(check func() error) error {
	for began := time.Now(); ; time.Sleep(250*time.Millisecond + time.Since(began)/4) {
		if err := check(); err == nil || time.Since(began) > patience {
			return err
		}
	}
}
