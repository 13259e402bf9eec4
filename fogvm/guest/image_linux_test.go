package guest

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guest/health"
	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

func TestImageEnvironmentIsAContainers(t *testing.T) {
	cfg := guestwire.Config{Hostname: "web", Env: []guestwire.EnvVar{{Key: "discovery.type", Value: "single"}, {Key: "PATH", Value: "/opt"}}}
	if _, err := login.NewGuestEnvironment(cfg); err == nil {
		t.Error("a Formfile pack was allowed a variable name that would break its shell profile")
	}
	cfg.Image = "web:1"
	got := appendTools(orPanic(login.NewGuestEnvironment(cfg)).ForUser(login.Account{Name: "app", Home: "/srv"}))
	if want := []string{"HOME=/srv", "HOSTNAME=web", "PATH=/opt:" + toolsDir, "discovery.type=single"}; !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

func TestSessionsGetSecretsByAccount(t *testing.T) {
	users := login.Accounts{Passwd: onlyRoot + "app:x:1000:1000::/:\nadmin:x:1001:1001::/:\nvisitor:x:1002:1002::/:\ndb:x:70:70::/:\n"}
	cfg := guestwire.Config{Users: []guestwire.User{{Name: "app"}, {Name: "admin", Sudo: true}, {Name: "visitor"}}}
	for image, want := range map[string]string{"": "root app admin", "web:1": "root app admin db"} {
		cfg.Settings = run.Settings{User: "1000", Image: image}
		got := slices.DeleteFunc(strings.Fields("root app admin visitor db"), func(name string) bool {
			return !users.MayReadSecrets(cfg, orPanic(users.LookupUser(name)))
		})
		if strings.Join(got, " ") != want {
			t.Errorf("image %q: the accounts %q may read secrets, want %s", image, got, want)
		}
	}
	if os.Geteuid() != 0 {
		return // the files below belong to other users
	}
	for value, fits := range map[string]bool{"hunter2": true, strings.Repeat("x", 200<<10): false} {
		dir := t.TempDir()
		err := writeSessionFiles(dir, users, cfg, login.Environment{}, []string{"DB=" + value, "no.shell=1"})
		config, script := string(orPanic(os.ReadFile(dir+"/"+sessionsConfig))), string(orPanic(os.ReadFile(dir+"/app.sh")))
		if (err == nil) != fits || strings.Contains(config, value) != fits || strings.Contains(config, "visitor") {
			t.Errorf("%v, sshd gets %.300q", err, config)
		}
		if !strings.Contains(script, value) || strings.Contains(script, "no.shell") {
			t.Errorf("the script for login shells has the wrong variables: %.300q", script)
		}
	}
}

func TestOnlyInitSystemsBecomeProcessOne(t *testing.T) {
	plain, s6 := t.TempDir(), t.TempDir()
	check(t, os.MkdirAll(filepath.Join(s6, "package/admin/s6-overlay"), 0o755))
	for _, c := range []struct {
		root, program, choice string
		want                  bool
	}{
		{plain, "/init", "", true}, {plain, "/init", "0", false}, {plain, "node", "1", true},
		{plain, "/entrypoint.sh", "", false}, {plain, "dumb-init", "", false},
		{s6, "/entrypoint.sh", "", true}, {s6, "sleep", "", false},
	} {
		if wantsFirstProcess(c.root, process.Command{Argv: []string{c.program}, Env: []string{firstProcessVariable + "=" + c.choice}}) != c.want {
			t.Errorf("%+v", c)
		}
	}
}

func TestChecksMayFailWhileAProgramStarts(t *testing.T) {
	refused, loopback, closed := errors.New("refused"), health.LoopbackError{Text: "loopback"}, health.NoOpenPortError{Text: "closed"}
	for name, c := range map[string]struct {
		condition
		ran  time.Duration
		want guestwire.Phase
	}{
		"in the start period":                   {condition{startPeriod: time.Hour, wasReady: true, checkErr: refused}, time.Minute, guestwire.PhaseStarting},
		"after the start period":                {condition{startPeriod: time.Hour, wasReady: true, checkErr: refused}, time.Hour, guestwire.PhaseUnhealthy},
		"a passed check ends the start period":  {condition{startPeriod: time.Hour, wasReady: true, passed: true, checkErr: refused}, time.Minute, guestwire.PhaseUnhealthy},
		"an image on loopback during its setup": {condition{image: true, checkErr: loopback}, 2 * settleTime, guestwire.PhaseStarting},
		"an image that stays on loopback":       {condition{image: true, checkErr: loopback}, steadyRun, guestwire.PhaseUnhealthy},
		"a worker opens no port":                {condition{image: true, checkErr: closed}, health.LongestImageStart, guestwire.PhaseReady},
		"a database waits for disk":             {condition{image: true, checkErr: closed}, 3 * steadyRun, guestwire.PhaseStarting},
		"a server has another port":             {condition{image: true, checkErr: health.NoOpenPortError{Text: "other", OtherPort: true}}, steadyRun, guestwire.PhaseReady},
		"a busy app may still open its port":    {condition{image: true, busy: true, checkErr: closed}, steadyRun, guestwire.PhaseStarting},
		"a busy app reaches the start limit":    {condition{image: true, busy: true, checkErr: closed}, health.LongestImageStart, guestwire.PhaseReady},
		"a ready worker gets busy":              {condition{image: true, busy: true, wasReady: true, checkErr: closed}, steadyRun, guestwire.PhaseReady},
	} {
		now := time.Now()
		c.configured, c.hasApp, c.hasCheck, c.checked, c.app = true, true, true, true, appEvent{running: true, since: now.Add(-c.ran)}
		if s, recheck := c.computeStatus(now); s.Phase != c.want || !strings.Contains(s.Reason, c.checkErr.Error()) || (recheck > 0) != (c.want == guestwire.PhaseStarting) {
			t.Errorf("%s: %+v, again in %v", name, s, recheck)
		}
	}
}

func TestAPortThatWasOpenMustStayOpen(t *testing.T) {
	v := &diagnoser{ports: []int{0}, agentPorts: []int{guestwire.SpareSSHPort}} // nothing listens on port 0
	for _, c := range []struct{ optional, served, excused bool }{{true, false, true}, {false, false, false}, {true, true, false}} {
		v.served.Store(c.served)
		if err := v.checkAnyPort(t.Context(), c.optional); err == nil || errors.As(err, &health.NoOpenPortError{}) != c.excused {
			t.Errorf("%+v: %#v", c, err)
		}
	}
}

func TestPortsOfTheHostNameAreRelayed(t *testing.T) {
	l := orPanic(net.Listen("tcp", "127.0.0.3:0"))
	defer l.Close()
	from, target, relays := netip.MustParseAddr("127.0.0.2"), netip.MustParseAddrPort(l.Addr().String()), portRelays{}
	for range 2 {
		check(t, relays.syncRelays(from, target.Addr(), []health.Listener{{At: target}}))
	}
	client, server := orPanic(net.Dial("tcp", netip.AddrPortFrom(from, target.Port()).String())), orPanic(l.Accept())
	defer client.Close()
	orPanic(io.WriteString(server, "hello"))
	server.Close()
	if got, err := io.ReadAll(client); err != nil || string(got) != "hello" {
		t.Errorf("%v, %q", err, got)
	}
	if err := relays.syncRelays(from, target.Addr(), nil); err != nil || len(relays) > 0 {
		t.Errorf("after the port was closed: error %v, relays %v; want none", err, relays)
	}
}
