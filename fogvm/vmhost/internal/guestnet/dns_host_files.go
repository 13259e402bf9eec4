package guestnet

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const (
	resolvConf = "/etc/resolv.conf"
	hostsFile  = "/etc/hosts"
	// hostFileInterval is how soon a guest sees a change of these files.
	hostFileInterval = time.Second
)

// OpenHostFile opens one of the host's files about names, and refuses any other path.
func OpenHostFile(path string) (*os.File, error) {
	if path != resolvConf && path != hostsFile {
		return nil, fmt.Errorf("a guest's network does not need %q: %w", path, fs.ErrPermission)
	}
	return os.Open(path)
}

// hostFile is the parsed content of a file that may change. It is safe for concurrent use.
type hostFile[T any] struct {
	path  string
	open  func(path string) (*os.File, error)
	parse func(text string) T

	mu      sync.Mutex
	checked time.Time
	info    os.FileInfo
	content T
}

// load returns the zero value for a missing file, and the last content after any other error.
func (h *hostFile[T]) load() T {
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Since(h.checked) >= hostFileInterval {
		if h.checked = time.Now(); errors.Is(h.refresh(), fs.ErrNotExist) {
			h.info, h.content = nil, *new(T)
		}
	}
	return h.content
}

func (h *hostFile[T]) refresh() error {
	f, err := h.open(h.path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || h.info != nil && os.SameFile(info, h.info) && info.Size() == h.info.Size() && info.ModTime().Equal(h.info.ModTime()) {
		return err
	}
	text, err := io.ReadAll(f)
	if err == nil {
		h.info, h.content = info, h.parse(string(text))
	}
	return err
}

// addressesByName reads hosts(5). Its keys are in the form of dns.CanonicalName.
func addressesByName(text string) map[string][]netip.Addr {
	hosts := map[string][]netip.Addr{}
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		if address, err := netip.ParseAddr(fields[0]); err == nil {
			for _, name := range fields[1:] {
				name = dns.CanonicalName(name)
				hosts[name] = append(hosts[name], address.Unmap())
			}
		}
	}
	return hosts
}

// nameServersIn reads resolv.conf(5), and returns addresses with ports.
func nameServersIn(text string) (servers []string) {
	config, _ := dns.ClientConfigFromReader(strings.NewReader(text)) // only a reader can fail
	for _, server := range config.Servers {
		if address, err := netip.ParseAddr(server); err == nil {
			servers = append(servers, netip.AddrPortFrom(address, 53).String())
		}
	}
	return servers
}

// useHostFiles makes the resolver get the host's files from open.
func (r *resolver) useHostFiles(open func(path string) (*os.File, error)) {
	r.hosts = (&hostFile[map[string][]netip.Addr]{path: hostsFile, open: open, parse: addressesByName}).load
	listed := &hostFile[[]string]{path: resolvConf, open: open, parse: nameServersIn}
	r.servers = func() []string {
		if servers := listed.load(); len(servers) > 0 {
			return servers
		}
		return []string{"127.0.0.1:53"} // the default in resolv.conf(5)
	}
}

// OpenHostFilesBy replaces OpenHostFile, for a process that cannot open files. Call it before Serve.
func (n *Network) OpenHostFilesBy(open func(path string) (*os.File, error)) {
	n.names.useHostFiles(open)
}
