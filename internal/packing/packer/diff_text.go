package packer

import (
	"fmt"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
)

// describeField returns one of packFields for people. The released form of some fields is Go's own.
func describeField(p *store.Root, field [2]string) string {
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
		return lists.Join(r.GPU, ", ", func(g store.GPU) string { return fmt.Sprintf("%d × %s", g.Count, g.Model) })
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

func describeVariable(v store.EnvVar) string {
	var d details
	d.addIf(v.Scope != "" && v.Scope != "system", v.Scope)
	return d.after(fmt.Sprintf("%s=%q", v.Key, v.Value))
}

func describePort(p store.Port) string {
	var d details
	d.addIf(p.Public, "public")
	d.addIf(p.ServedAs != 0, fmt.Sprint("served as ", p.ServedAs))
	d.addIf(p.Sticky, "sticky")
	return d.after(fmt.Sprintf("%d/%s", p.Port, p.Proto))
}

func describeUser(u store.User) string {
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
func DescribeHealth(h *store.Health) string {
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
