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

	"github.com/formthefog/formation/store/run"
)

func TestImageEnvironmentIsAContainers(t *testing.T) {
	cfg := Config{Hostname: "web", Env: []EnvVar{{Key: "discovery.type", Value: "single"}, {Key: "PATH", Value: "/opt"}}}
	if _, err := newGuestEnvironment(cfg); err == nil {
		t.Error("a Formfile pack was allowed a variable name that would break its shell profile")
	}
	cfg.Image = "web:1"
	got := appendTools(orPanic(newGuestEnvironment(cfg)).forUser(account{Name: "app", Home: "/srv"}))
	if want := []string{"HOME=/srv", "HOSTNAME=web", "PATH=/opt:" + toolsDir, "discovery.type=single"}; !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

func TestSessionsGetSecretsByAccount(t *testing.T) {
	users := accounts{passwd: onlyRoot + "app:x:1000:1000::/:\nadmin:x:1001:1001::/:\nvisitor:x:1002:1002::/:\ndb:x:70:70::/:\n"}
	cfg := Config{Users: []User{{Name: "app"}, {Name: "admin", Sudo: true}, {Name: "visitor"}}}
	for image, want := range map[string]string{"": "root app admin", "web:1": "root app admin db"} {
		cfg.Settings = run.Settings{User: "1000", Image: image}
		got := slices.DeleteFunc(strings.Fields("root app admin visitor db"), func(name string) bool {
			return !users.mayReadSecrets(cfg, orPanic(users.lookupUser(name)))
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
		err := writeSessionFiles(dir, users, cfg, environment{}, []string{"DB=" + value, "no.shell=1"})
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
		if wantsFirstProcess(c.root, command{argv: []string{c.program}, env: []string{firstProcessVariable + "=" + c.choice}}) != c.want {
			t.Errorf("%+v", c)
		}
	}
}

func TestChecksMayFailWhileAProgramStarts(t *testing.T) {
	refused, loopback, closed := errors.New("refused"), loopbackError{"loopback"}, noOpenPortError{text: "closed"}
	for name, c := range map[string]struct {
		condition
		ran  time.Duration
		want Phase
	}{
		"in the start period":                   {condition{startPeriod: time.Hour, wasReady: true, checkErr: refused}, time.Minute, PhaseStarting},
		"after the start period":                {condition{startPeriod: time.Hour, wasReady: true, checkErr: refused}, time.Hour, PhaseUnhealthy},
		"a passed check ends the start period":  {condition{startPeriod: time.Hour, wasReady: true, passed: true, checkErr: refused}, time.Minute, PhaseUnhealthy},
		"an image on loopback during its setup": {condition{image: true, checkErr: loopback}, 2 * settleTime, PhaseStarting},
		"an image that stays on loopback":       {condition{image: true, checkErr: loopback}, steadyRun, PhaseUnhealthy},
		"a worker opens no port":                {condition{image: true, checkErr: closed}, longestImageStart, PhaseReady},
		"a database waits for disk":             {condition{image: true, checkErr: closed}, 3 * steadyRun, PhaseStarting},
		"a server has another port":             {condition{image: true, checkErr: noOpenPortError{"other", true}}, steadyRun, PhaseReady},
		"a busy app may still open its port":    {condition{image: true, busy: true, checkErr: closed}, steadyRun, PhaseStarting},
		"a busy app reaches the start limit":    {condition{image: true, busy: true, checkErr: closed}, longestImageStart, PhaseReady},
		"a ready worker gets busy":              {condition{image: true, busy: true, wasReady: true, checkErr: closed}, steadyRun, PhaseReady},
	} {
		now := time.Now()
		c.configured, c.hasApp, c.hasCheck, c.checked, c.app = true, true, true, true, appEvent{running: true, since: now.Add(-c.ran)}
		if s, recheck := c.computeStatus(now); s.Phase != c.want || !strings.Contains(s.Reason, c.checkErr.Error()) || (recheck > 0) != (c.want == PhaseStarting) {
			t.Errorf("%s: %+v, again in %v", name, s, recheck)
		}
	}
}

func TestAPortThatWasOpenMustStayOpen(t *testing.T) {
	v := &diagnoser{ports: []int{0}, agentPorts: []int{SpareSSHPort}} // nothing listens on port 0
	for _, c := range []struct{ optional, served, excused bool }{{true, false, true}, {false, false, false}, {true, true, false}} {
		v.served.Store(c.served)
		if err := v.checkAnyPort(t.Context(), c.optional); err == nil || errors.As(err, &noOpenPortError{}) != c.excused {
			t.Errorf("%+v: %#v", c, err)
		}
	}
}

func TestPortsOfTheHostNameAreRelayed(t *testing.T) {
	l := orPanic(net.Listen("tcp", "127.0.0.3:0"))
	defer l.Close()
	from, target, relays := netip.MustParseAddr("127.0.0.2"), netip.MustParseAddrPort(l.Addr().String()), portRelays{}
	for range 2 {
		check(t, relays.syncRelays(from, target.Addr(), []listener{{at: target}}))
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
