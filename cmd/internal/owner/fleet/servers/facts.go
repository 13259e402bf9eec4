package servers

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
)

// facts are what a step has reported, by name. A missing fact is empty.
type facts map[string]string

// parseFacts reads the lines "fact NAME BASE64", and skips all others.
func parseFacts(output string) facts {
	f := facts{}
	for line := range strings.Lines(output) {
		if words := strings.Fields(line); len(words) == 3 && words[0] == "fact" {
			if value, err := base64.StdEncoding.DecodeString(words[2]); err == nil {
				f[words[1]] = string(value)
			}
		}
	}
	return f
}

// text returns a fact of one line, which a message may show.
func (f facts) text(name string) string { return strings.TrimSpace(clip.Printable(f[name])) }

func (f facts) has(name string) bool { return f.text(name) != "" }

// number returns -1 if the fact is not a number.
func (f facts) number(name string) int64 {
	n, err := strconv.ParseInt(f.text(name), 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// installed returns the version of the package, if any of its files are on the server. isWhole is false
// if dpkg has not finished.
func (f facts) installed() (version string, isWhole bool) {
	status, version, _ := strings.Cut(f.text("package"), "|")
	if len(status) < 2 || status[1] == 'n' || status[1] == 'c' { // see dpkg-query(1)
		return "", false
	}
	return version, strings.TrimSpace(status[1:]) == "i"
}

func (f facts) listensOn(port uint16) bool {
	return slices.ContainsFunc(strings.Fields(f["listeners"]), func(hex string) bool {
		n, err := strconv.ParseUint(hex, 16, 16)
		return err == nil && uint16(n) == port
	})
}

// addresses returns those of the server's interfaces, except that of the mesh.
func (f facts) addresses() (out []netip.Addr) {
	for word := range strings.FieldsSeq(f["addresses"]) {
		if ip, err := netip.ParseAddr(word); err == nil && !strings.Contains(f["mesh-addresses"], " "+word+"/") {
			out = append(out, ip)
		}
	}
	return out
}

// foundNode is the node in a server's data folder.
type foundNode struct {
	key     stmt.Key    // zero in an open network
	network stmt.Ticket // without addresses and invite
	// isFounder means that formd has created the network. isUnused means that the network then has no
	// instance, no disk and no other node, so that formd gives it up for a ticket.
	isFounder, isUnused bool
	isLeaving           bool // the next start sets it aside
	awaitsAdmission     bool
	hasDisks            bool
	hasRootKey          bool
}

// describeNode returns nil if the facts of the step "node" show none.
func describeNode(f facts) (*foundNode, error) {
	if !f.has("network") {
		return nil, nil
	}
	var file struct { // see networkFile in formd
		Name string   `json:"name"`
		Root stmt.Key `json:"root"`
		stmt.Settings
		Bootstrap []string `json:"bootstrap"`
		Member    []byte   `json:"member"`
		Awaits    bool     `json:"awaits_admission"`
	}
	if err := json.Unmarshal([]byte(f["network"]), &file); err != nil {
		return nil, err
	}
	if err := file.Check(); err != nil {
		return nil, err
	}
	n := &foundNode{
		network:   stmt.Ticket{Name: file.Name, Root: file.Root, Settings: file.Settings},
		isLeaving: f.has("leaving"), awaitsAdmission: file.Awaits, hasDisks: f.has("disks"), hasRootKey: f.has("root-key"),
	}
	if file.Root.IsZero() {
		return n, nil
	}
	m, err := stmt.CheckMember(file.Member, n.network.Network(), file.Root)
	if err != nil {
		return nil, err
	}
	n.key, n.isFounder = m.Key, m.Invite.IsZero() && len(file.Bootstrap) == 0
	var nodes, instances []json.RawMessage
	var stopped struct {
		Nodes, Instances int
		OK               bool
	}
	decodes := func(name string, into any) bool { return json.Unmarshal([]byte(f[name]), into) == nil }
	n.isUnused = n.isFounder && !n.hasDisks && (decodes("nodes", &nodes) && decodes("instances", &instances) && len(nodes) <= 1 && len(instances) == 0 ||
		decodes("state", &stopped) && stopped.OK && stopped.Nodes <= 1 && stopped.Instances == 0 ||
		!f.has("running") && !f.has("state")) // the package is gone, and the next formd decides
	return n, nil
}

// serverDefaults returns the settings of a formd that runs as root.
func serverDefaults() config.Config {
	return config.Default(config.Env{Root: true, Getenv: func(string) string { return "" }})
}

// loadSettings reads the server's settings into s.cfg.
func (s *server) loadSettings() (err error) {
	if s.cfg, err = config.Parse([]byte(s.facts["settings"]), serverDefaults()); err != nil {
		return usererr.Errorf(api.ExitFailed, "the settings on %s are invalid%s", s.Target, rootshell.Excerpt(err.Error())).
			Hint("correct %s there; to log in: %s", settingsFile, s.Target.LoginCommand())
	}
	return nil
}

// findNode inspects a data folder, and adds to the server's facts.
func (s *server) findNode(ctx context.Context, data string) error {
	f, err := s.ask(ctx, "node", vars{"data": data})
	if err != nil {
		return err
	}
	for _, name := range []string{"free-data", "running", "by-hand", "backups"} {
		s.facts[name] = f[name]
	}
	if s.node, err = describeNode(f); err != nil {
		return usererr.Errorf(api.ExitFailed, "%s/network.json on %s is damaged: %s", data, s.Target, clip.Printable(err.Error())).
			Hint("restore it from a backup; or move the whole folder away, and the server becomes a new node")
	}
	return nil
}

// status asks the running node to describe itself.
func (s *server) status(ctx context.Context) (self api.Self, err error) {
	f, err := s.ask(ctx, "status", nil)
	if err == nil && (json.Unmarshal([]byte(f["self"]), &self) != nil || self.Node.Key.IsZero()) {
		err = usererr.Errorf(api.ExitFailed, "formd on %s does not answer", s.Target).
			Hint("to see why: %s sudo journalctl -u formd -n 30", s.Target.LoginCommand())
	}
	return self, err
}

func (f facts) arch() string { return f.text("dpkg-arch") }
