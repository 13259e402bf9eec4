package packer

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
)

// Diff is the difference between two packs.
type Diff struct {
	From    string         `json:"from"`
	To      string         `json:"to"`
	Same    bool           `json:"same"`
	Fields  []FieldChange  `json:"fields"`
	Added   []ChangedLayer `json:"layers_added"`
	Removed []ChangedLayer `json:"layers_removed"`
	Shared  int            `json:"layers_shared"`
	// Files is nil unless the caller has asked for them; see DiffFiles.
	Files *FileChanges `json:"files,omitempty"`
}

// FieldChange is a setting that differs.
type FieldChange struct {
	Field string `json:"field"`
	From  string `json:"from"`
	To    string `json:"to"`
	// FromText and ToText are the same values for people. Their form may change.
	FromText string `json:"from_text"`
	ToText   string `json:"to_text"`
}

// ChangedLayer is a layer that only one of two packs has.
type ChangedLayer struct {
	Root string `json:"root"`
	Size int64  `json:"size_bytes"`
}

// DiffRoots compares the settings and the layers of two packs.
func DiffRoots(from, to cid.Cid, x, y *rootnode.Root) Diff {
	d := Diff{From: from.String(), To: to.String(), Same: from == to, Fields: []FieldChange{}, Added: []ChangedLayer{}, Removed: []ChangedLayer{}}
	fx, fy := packFields(x), packFields(y)
	for i := range fx {
		if fx[i][1] != fy[i][1] {
			d.Fields = append(d.Fields, FieldChange{fx[i][0], fx[i][1], fy[i][1], describeField(x, fx[i]), describeField(y, fy[i])})
		}
	}
	has := func(list []rootnode.Entry, e rootnode.Entry) bool {
		return slices.ContainsFunc(list, func(o rootnode.Entry) bool { return o.Root == e.Root })
	}
	for _, e := range y.Layers {
		if has(x.Layers, e) {
			d.Shared++
		} else {
			d.Added = append(d.Added, ChangedLayer{e.Root.String(), e.Size})
		}
	}
	for _, e := range x.Layers {
		if !has(y.Layers, e) {
			d.Removed = append(d.Removed, ChangedLayer{e.Root.String(), e.Size})
		}
	}
	return d
}

// packFields returns the fields that form pack diff compares, in display order.
func packFields(p *rootnode.Root) [][2]string {
	r := Redact(p).Run
	users := lists.Join(r.Users, " ", func(u rootnode.User) string { return fmt.Sprintf("%+v", u) })
	health := ""
	if r.Health != nil {
		health = fmt.Sprintf("%+v", *r.Health)
	}
	source := ""
	if p.Source != nil {
		source = fmt.Sprintf("%.8x", []byte(p.Source.Digest))
	}
	return append([][2]string{
		{"name", p.Name}, {"description", p.Description}, {"base", p.Base.String()}, {"author", AuthorOf(p.Author)},
		{"vcpu", fmt.Sprint(r.VCPU)}, {"memory", phrase.Memory(r.MemoryBytes, r.BorrowedBytes)}, {"disk", phrase.Bytes(r.DiskBytes)},
		{"users", users}, {"env", fmt.Sprintf("%v", r.Env)}, {"workdir", r.Workdir},
		{"entrypoint", QuoteArgs(r.Entrypoint)}, {"expose", fmt.Sprintf("%v", r.Expose)}, {"health", health},
		{"restart", r.Restart}, {"init", r.Init}, {"partition", r.Partition}, {"replicas", fmt.Sprint(r.Replicas)},
		{"gpu", fmt.Sprintf("%v", r.GPU)}, {"labels", LabelsOf(r)}, {"source", source},
	}, r.Settings.Pairs()...)
}

// describeField returns one of packFields for people. The released form of some fields is Go's own.
func describeField(p *rootnode.Root, field [2]string) string {
	switch r := Redact(p).Run; field[0] {
	case "env":
		return lists.Join(r.Env, ", ", describeVariable)
	case "expose":
		return lists.Join(r.Expose, ", ", describePort)
	case "health":
		return DescribeHealth(r.Health)
	case "users":
		return lists.Join(r.Users, ", ", describeUser)
	case "gpu":
		return lists.Join(r.GPU, ", ", func(g rootnode.GPU) string { return fmt.Sprintf("%d × %s", g.Count, g.Model) })
	}
	return field[1]
}

// details are the remarks in brackets after a value.
type details []string

func (d *details) addIf(applies bool, text string) {
	if applies {
		*d = append(*d, text)
	}
}

func (d details) after(value string) string {
	if len(d) == 0 {
		return value
	}
	return value + " (" + strings.Join(d, ", ") + ")"
}

func describeVariable(v rootnode.EnvVar) string {
	var d details
	d.addIf(v.Scope != "" && v.Scope != "system", v.Scope)
	return d.after(fmt.Sprintf("%s=%q", v.Key, v.Value))
}

func describePort(p rootnode.Port) string {
	var d details
	d.addIf(p.Public, "public")
	d.addIf(p.ServedAs != 0, fmt.Sprint("served as ", p.ServedAs))
	d.addIf(p.Sticky, "sticky")
	return d.after(fmt.Sprintf("%d/%s", p.Port, p.Proto))
}

func describeUser(u rootnode.User) string {
	var d details
	d.addIf(u.UID != 0, fmt.Sprint("ID ", u.UID))
	d.addIf(len(u.Groups) > 0, "groups "+strings.Join(u.Groups, " "))
	d.addIf(u.Shell != "", "shell "+u.Shell)
	d.addIf(u.Sudo, "sudo")
	d.addIf(u.PasswordHash != "", "a password")
	d.addIf(u.LockPassword, "locked password")
	d.addIf(u.ExpirePassword, "expired password")
	d.addIf(u.SSHPasswordAuth, "SSH by password")
	d.addIf(u.DisableRoot, "no login as root")
	d.addIf(len(u.SSHAuthorizedKeys) > 0, "SSH keys "+QuoteArgs(u.SSHAuthorizedKeys))
	return d.after(u.Name)
}

// DescribeHealth returns a health check in words, or "" for nil.
func DescribeHealth(h *rootnode.Health) string {
	if h == nil {
		return ""
	}
	var d details
	d.addIf(h.Host != "", "host "+h.Host)
	d.addIf(h.Interval != 0, fmt.Sprint("every ", time.Duration(h.Interval)*time.Millisecond))
	d.addIf(h.Timeout != 0, fmt.Sprint("timeout ", time.Duration(h.Timeout)*time.Millisecond))
	d.addIf(h.Retries != 0, fmt.Sprint("retries ", h.Retries))
	if len(h.Command) > 0 {
		return d.after(QuoteArgs(h.Command))
	}
	return d.after(fmt.Sprintf("%s :%d%s", h.Kind, h.Port, h.Path))
}

// Redact returns a pack without its password hashes and salt. Anyone who can read the pack can
// get them, but they should not appear on screens or in logs.
func Redact(p *rootnode.Root) *rootnode.Root {
	q := *p
	q.Salt = nil
	q.Run.Users = slices.Clone(p.Run.Users)
	for i := range q.Run.Users {
		if q.Run.Users[i].PasswordHash != "" {
			q.Run.Users[i].PasswordHash = "[redacted]"
		}
	}
	return &q
}

// LabelsOf returns the labels of a pack on one line.
func LabelsOf(r rootnode.RunConfig) string {
	return QuoteArgs(lists.Map(r.Labels, func(l rootnode.EnvVar) string { return l.Key + "=" + l.Value }))
}

// AuthorOf returns the peer ID of a pack's author, or "".
func AuthorOf(pub []byte) string {
	if len(pub) != len(stmt.Key{}) {
		return ""
	}
	return stmt.Key(pub).String()
}

// QuoteArgs quotes each word, and joins them with spaces.
func QuoteArgs(argv []string) string {
	return lists.Join(argv, " ", strconv.Quote)
}
