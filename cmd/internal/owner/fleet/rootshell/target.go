package rootshell

import (
	"context"
	"net"
	"net/netip"
	"os/exec"
	"regexp"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// Target is a server as ssh knows it. ssh's configuration provides the fields that are empty.
type Target struct {
	User     string `json:"user,omitempty"`
	Host     string `json:"host"` // a name, an alias or an address
	Port     string `json:"port,omitempty"`
	Identity string `json:"identity,omitempty"` // the file of a private key
}

// Neither may begin with a hyphen, or contain what a ProxyCommand's shell would interpret.
var (
	userPattern = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.@+-]{0,127}$`)
	hostPattern = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.+-]{0,252}$`)
)

// ParseTarget reads [ssh://][USER@]HOST[:PORT]. An IPv6 address needs brackets only before a port.
func ParseTarget(text string) (t Target, err error) {
	invalid := func(why string) (Target, error) {
		return Target{}, usererr.Errorf(api.ExitUsage, "%.80q is not [USER@]HOST[:PORT]: %s", text, why).
			Hint("name the server as for ssh, such as root@203.0.113.7, or by an alias from ~/.ssh/config")
	}
	t.Host = strings.TrimPrefix(text, "ssh://")
	if at := strings.LastIndex(t.Host, "@"); at >= 0 {
		if t.User, t.Host = t.Host[:at], t.Host[at+1:]; !userPattern.MatchString(t.User) {
			return invalid("the user's name is invalid")
		}
	}
	if host, port, err := net.SplitHostPort(t.Host); err == nil {
		n, err := strconv.ParseUint(port, 10, 16)
		if err != nil || n == 0 {
			return invalid("the port is not between 1 and 65535")
		}
		t.Host, t.Port = host, strconv.FormatUint(n, 10)
	} else if strings.HasPrefix(t.Host, "[") && strings.HasSuffix(t.Host, "]") {
		t.Host = t.Host[1 : len(t.Host)-1]
	}
	if ip, err := netip.ParseAddr(t.Host); (err != nil || ip.Zone() != "") && !hostPattern.MatchString(t.Host) {
		return invalid("the host is neither a name nor an IP address")
	}
	return t, nil
}

// String returns what ParseTarget reads.
func (t Target) String() string {
	text := t.Host
	if t.Port != "" {
		text = net.JoinHostPort(t.Host, t.Port)
	}
	if t.User != "" {
		text = t.User + "@" + text
	}
	return text
}

func (t Target) options() (args []string) {
	for _, o := range [][2]string{{"-l", t.User}, {"-p", t.Port}, {"-i", t.Identity}} {
		if o[1] != "" {
			args = append(args, o[:]...)
		}
	}
	return args
}

// LoginCommand returns the command line with which a person logs in.
func (t Target) LoginCommand() string {
	return phrase.CommandLine(append(append([]string{"ssh"}, t.options()...), t.Host)...)
}

// Addresses returns those that ssh connects to. It returns none if ssh goes through another host, or if
// they cannot be found.
func (t Target) Addresses(ctx context.Context) []netip.Addr {
	out, err := exec.CommandContext(ctx, "ssh", append(t.options(), "-G", "--", t.Host)...).Output()
	if err != nil {
		return nil
	}
	host := ""
	for line := range strings.Lines(string(out)) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), " "); key {
		case "hostname":
			host = value
		case "proxyjump", "proxycommand":
			return nil
		}
	}
	addrs, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // the server tells its addresses too
	for i, a := range addrs {
		addrs[i] = a.Unmap()
	}
	return addrs
}
