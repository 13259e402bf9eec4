// Package splitdns configures this machine's resolver to send queries for the mesh's names to the
// mesh, and all other queries to its usual servers.
//
// It uses systemd-resolved, or else resolvconf (openresolv or Debian's). Without either it changes
// nothing, and [Resolver.Manual] returns instructions for the user.
//
// Guarantees:
//   - The package never writes /etc/resolv.conf.
//   - A process outside init's network namespace does not change the resolver.
//   - Each change is recorded in a file first, so [Resolver.Undo] can revert it even after the
//     process was killed.
//   - A change that turns out to have no effect is reverted at once.
//
// Not guaranteed: that a program uses the machine's resolver; browsers with their own DNS do not.
// With resolvconf, the mesh receives every query first and refuses foreign names. The GNU C library
// then asks the next server, but Alpine's asks all at once and accepts the first answer.
package splitdns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/lists"
	"github.com/miekg/dns"
)

// Config contains the paths that a [Resolver] uses.
type Config struct {
	State string // the file that records the current change
	Etc   string // "" means /etc
}

// Want describes which domains to send to which servers.
type Want struct {
	Interface string       // the mesh's interface
	Servers   []netip.Addr // name servers, on port 53
	Domains   []string     // such as "dev.formation.cloud", without a trailing dot
}

func (w Want) validate() error {
	if err := checkInterface(w.Interface); err != nil {
		return err
	}
	if len(w.Servers) == 0 || len(w.Domains) == 0 {
		return errors.New("no servers, or no domains")
	}
	for _, s := range w.Servers {
		if !s.IsValid() || s.Zone() != "" {
			return fmt.Errorf("invalid server %s", s)
		}
	}
	for _, d := range w.Domains {
		if d == "" || strings.ContainsAny(d, " \t\n") || d[0] == '-' || d[0] == '~' {
			return fmt.Errorf("invalid domain %.80q", d)
		}
	}
	return nil
}

// checkInterface rejects invalid names, and those that a command could read as an option or path.
func checkInterface(name string) error {
	if name == "" || len(name) > 15 || strings.ContainsAny(name, "/ \t\n") || name[0] == '-' || name[0] == '.' || name[0] == '~' {
		return fmt.Errorf("%.40q is not a valid interface name", name)
	}
	return nil
}

// Resolver configures this machine's resolver. It is not safe for concurrent use.
type Resolver struct{ cfg Config }

// New returns a Resolver, and changes nothing yet.
func New(cfg Config) (*Resolver, error) {
	if cfg.State == "" {
		return nil, errors.New("splitdns: Config.State must be set")
	}
	cfg.Etc = cmp.Or(cfg.Etc, "/etc")
	return &Resolver{cfg}, nil
}

// ErrUnsupported means that the machine has no supported resolver service, or that the service
// belongs to another network namespace.
var ErrUnsupported = errors.New("cannot configure this machine's resolver")

var (
	errNoService      = fmt.Errorf("%w: neither systemd-resolved nor resolvconf manages it", ErrUnsupported)
	errOtherNamespace = fmt.Errorf("%w: it serves another network namespace than this process's", ErrUnsupported)
)

// Manual returns instructions for the user, for when Set returns [ErrUnsupported].
func (r *Resolver) Manual(w Want) string {
	servers := lists.Join(w.Servers, " ", func(s netip.Addr) string { return fmt.Sprintf("server=/%s/%s", w.Domains[0], s) })
	const inForm = "names work in form itself; for other programs install systemd-resolved"
	if usesNetworkManager(r.cfg.Etc) {
		return inForm + ", which NetworkManager then uses, or have NetworkManager run dnsmasq (dns=dnsmasq in [main] of NetworkManager.conf) and put into /etc/NetworkManager/dnsmasq.d/form.conf: " +
			servers
	}
	return inForm + " or resolvconf, or tell dnsmasq: " + servers
}

// Set routes queries as w describes, and replaces any earlier setting. It returns the name of the
// service that it configured. If there is none, it sets nothing and returns [ErrUnsupported].
func (r *Resolver) Set(ctx context.Context, w Want) (by string, err error) {
	if err := w.validate(); err != nil {
		return "", fmt.Errorf("splitdns: %w", err)
	}
	if err := r.Undo(ctx); err != nil {
		return "", err
	}
	if !SameNetworkAsInit() {
		return "", fmt.Errorf("splitdns: %w", errOtherNamespace)
	}
	var failed []error
	for _, m := range methods {
		if !m.isAvailable(ctx, r.cfg.Etc) {
			continue
		}
		err := r.applyMethod(ctx, m, w)
		if err == nil {
			return m.name, nil
		}
		failed = append(failed, fmt.Errorf("splitdns: %s: %w", m.name, err))
	}
	if len(failed) == 0 {
		failed = append(failed, fmt.Errorf("splitdns: %w", errNoService))
	}
	return "", errors.Join(failed...)
}

func (r *Resolver) applyMethod(ctx context.Context, m resolverMethod, w Want) error {
	if err := jsonfile.Write(r.cfg.State, stateRecord{Method: m.name, Interface: w.Interface}); err != nil {
		return fmt.Errorf("write the state file: %w", err)
	}
	err := m.set(ctx, r.cfg.Etc, w)
	if err != nil {
		return errors.Join(err, r.Undo(context.WithoutCancel(ctx)))
	}
	return nil
}

// Undo reverts the last Set, even one by another process. It does nothing if nothing is set, and
// may be called again after a failure.
func (r *Resolver) Undo(ctx context.Context) error {
	rec, err := r.readState()
	if err != nil || rec == (stateRecord{}) {
		return err
	}
	i := slices.IndexFunc(methods, func(m resolverMethod) bool { return m.name == rec.Method })
	if i < 0 {
		return fmt.Errorf("splitdns: %s was written by another version: cannot undo method %q on interface %q", r.cfg.State, rec.Method, rec.Interface)
	}
	if err := methods[i].undo(ctx, r.cfg.Etc, rec.Interface); err != nil {
		return fmt.Errorf("splitdns: undo the settings of %s: %w", rec.Method, err)
	}
	if err := os.Remove(r.cfg.State); err != nil {
		return fmt.Errorf("splitdns: %w", err)
	}
	return nil
}

type stateRecord struct {
	Method    string `json:"method"`
	Interface string `json:"interface"`
}

// maxStateSize limits the state file, in bytes.
const maxStateSize = 4096

func (r *Resolver) readState() (rec stateRecord, err error) {
	info, err := os.Stat(r.cfg.State)
	if errors.Is(err, fs.ErrNotExist) {
		return stateRecord{}, nil
	}
	if err == nil && info.Size() > maxStateSize {
		err = fmt.Errorf("the file is too large: %d bytes", info.Size())
	}
	if err == nil {
		err = jsonfile.Read(r.cfg.State, &rec)
	}
	if err == nil {
		err = checkInterface(rec.Interface)
	}
	if err != nil {
		return stateRecord{}, fmt.Errorf("splitdns: read %s: %w", r.cfg.State, err)
	}
	return rec, nil
}

const commandTimeout = 10 * time.Second

// runCommand includes the command's output in the error.
func runCommand(ctx context.Context, stdin string, argv ...string) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.WaitDelay = time.Second
	cmd.Stdin = strings.NewReader(stdin)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %.400s", strings.Join(argv, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

func hasCommand(command string) bool {
	_, err := exec.LookPath(command)
	return err == nil
}

// isInterfaceGone reports whether the interface was removed, which clears its resolved settings.
func isInterfaceGone(name string) bool {
	_, err := net.InterfaceByName(name)
	return err != nil
}

// usesNetworkManager reports whether NetworkManager wrote resolv.conf.
func usesNetworkManager(etc string) bool {
	// Treat an unreadable file as empty.
	b, _ := os.ReadFile(filepath.Join(etc, "resolv.conf"))
	return strings.Contains(string(b), "# Generated by NetworkManager")
}

// readNameservers returns the servers in resolv.conf, in order.
func readNameservers(etc string) []string {
	config, err := dns.ClientConfigFromFile(filepath.Join(etc, "resolv.conf"))
	if err != nil { // an unreadable file counts as empty
		return nil
	}
	return config.Servers
}

// SameNetworkAsInit reports whether this thread is in init's network namespace, which the machine's
// resolver serves. If init's namespace is unreadable, any unnamed namespace counts.
func SameNetworkAsInit() bool {
	const own = "/proc/thread-self/ns/net"
	mine, err1 := os.Readlink(own)
	init, err2 := os.Readlink("/proc/1/ns/net")
	if err1 == nil && err2 == nil {
		return mine == init
	}
	self, err := os.Stat(own)
	if err != nil {
		return true // the system has no namespaces
	}
	// Treat an unreadable folder as empty.
	named, _ := filepath.Glob("/run/netns/*")
	return !slices.ContainsFunc(named, func(path string) bool {
		other, err := os.Stat(path)
		return err == nil && os.SameFile(self, other)
	})
}
