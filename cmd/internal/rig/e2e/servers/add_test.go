//go:build e2e && linux

package servers

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// repeatUntilDone interrupts a command at each of its steps in turn, and returns those steps.
func (u user) repeatUntilDone(s *server, args []string) []string {
	u.t.Helper()
	log := u.path("interrupted-" + args[1])
	for before := ""; ; {
		r := u.with("INTERRUPTED=" + log).run(args...)
		steps, _ := os.ReadFile(log) // the comparison below finds a missing file
		if r.code == 0 {
			return strings.Fields(string(steps))
		} else if string(steps) == before {
			u.t.Fatalf("after interruptions at %s: exit %d\n%s", before, r.code, r.talk)
		}
		before = string(steps)
		s.awaitIdle()
	}
}

func TestE2ENodeAddEndsWellAfterEveryInterruption(t *testing.T) {
	t.Parallel()
	for _, login := range []string{"root", "deputy"} {
		t.Run(login, func(t *testing.T) {
			t.Parallel()
			l, add := newStockedLab(t)
			s, me := l.newServer("one"), l.newUser("me").withKit()
			steps := me.repeatUntilDone(s, add(login+"@one"))
			for _, step := range strings.Fields("login inspect package node staged upload install settings configure start status staged(base) upload(base) base(base) finish") {
				if !slices.Contains(steps, step) {
					t.Errorf("the step %s was not interrupted, only %s", step, steps)
				}
			}
			if slices.Contains(steps, "sudo") != (login != "root") {
				t.Errorf("as %s, the steps are %s", login, steps)
			}
			nodes := decode[[]node](me, "node", "ls")
			if len(nodes) != 1 || !slices.Equal(nodes[0].Operators, []string{me.key()}) || len(nodes[0].Holds) != 1 {
				t.Errorf("want one node that I operate and that has the base: %+v", nodes)
			}
			if left := s.sh("shopt -s nullglob; echo /var/cache/formation* /etc/formd/ticket* /var/lib/formd/{former*,root.key*}"); left != "" {
				t.Errorf("the server still has %s", left)
			}
			me.ship("web")

			me.expect(1, []string{"node", "rm", "one", "--sudo-password-file", l.path("password")}, "web/0 has its only copy here, and no other node can run it", "--accept-loss")
			me.repeatUntilDone(s, []string{"node", "rm", "one", "--accept-loss", "--sudo-password-file", l.path("password")})
			if s.has("/usr/bin/formd") || s.has("/etc/formd/formd.toml") || !s.has("/var/lib/formd/node.key") {
				t.Errorf("want the package gone and the data kept:\n%s", s.sh("ls -R /etc/formd /var/lib/formd || true"))
			}
			me.expect(0, add(login+"@one"), "found a network", "move the files of the former node")
			if again := decode[[]node](me, "node", "ls"); len(again) != 1 || again[0].Key == nodes[0].Key || s.sh("ls /var/lib/formd/former-*/node.key") == "" {
				t.Errorf("want a new node, and the former one set aside: %+v", again)
			}
		})
	}
}

func TestE2ENodeAddOutlastsTroubleWithApt(t *testing.T) {
	t.Parallel()
	l, add := newStockedLab(t)
	s, me := l.newServer("one"), l.newUser("me").withKit()
	duringDpkg := func(script string) {
		must(t, os.WriteFile(s.path("/run/during-dpkg"), []byte("#!/bin/bash\nrm $0\n"+script), 0o755))
	}
	awaitText := func(talk *syncBuffer, text string) {
		t.Helper()
		testwait.Until(t, patience(t), text, func() bool { return strings.Contains(talk.String(), text) })
	}

	t.Log("another program has apt's lock, and then dpkg is killed halfway")
	lock, err := os.OpenFile(s.path("/var/lib/dpkg/lock-frontend"), os.O_RDWR|os.O_CREATE, 0o640)
	must(t, err)
	must(t, syscall.FcntlFlock(lock.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK}))
	duringDpkg(`for ((p = $$; p > 1; p = $(cut -d ' ' -f 4 /proc/$p/stat))); do [ "$(cat /proc/$p/comm)" != dpkg ] || exec kill -9 $p; done`)
	talk, wait := me.start(add("root@one")...)
	awaitText(talk, "waiting for another program that uses apt")
	must(t, lock.Close())
	if r := wait(); r.code != 1 || !strings.Contains(r.talk, "cannot install the package on root@one") {
		t.Fatalf("exit %d\n%s", r.code, r.talk)
	}
	me.expect(0, add("root@one"), "install formation 1")

	t.Log("the connection drops during an upgrade, and the next run begins before dpkg has finished")
	upgrade := add("deputy@one", "--package", l.buildPackage("2"))
	duringDpkg("mkfifo /run/go-on && read </run/go-on")
	_, wait = me.start(upgrade...)
	testwait.Until(t, patience(t), "dpkg to run the package's script", func() bool { return s.has("/run/go-on") })
	s.sh(`for p in /proc/[0-9]*; do [[ $(tr -d '\0' <$p/cmdline) != sshd*:\ deputy* ]] || kill -9 ${p#/proc/} || true; done`)
	if r := wait(); r.code != 4 || !strings.Contains(r.talk, "repeat the command") {
		t.Fatalf("exit %d\n%s", r.code, r.talk)
	}
	talk, wait = me.start(upgrade...)
	awaitText(talk, "waiting for an earlier installation")
	s.sh("echo >/run/go-on")
	if r := wait(); r.code != 0 || s.sh("dpkg-query -W -f '${Status} ${Version}' formation") != "install ok installed 2" {
		t.Fatalf("exit %d\n%s", r.code, r.talk)
	}
	me.expect(1, add("root@one"), "has version 2, which is newer than the package's 1; nothing was changed")
}

func TestE2ENodeAddLogsIn(t *testing.T) {
	t.Parallel()
	l, add := newStockedLab(t)
	s, me := l.newServer("one"), l.newUser("me")
	check := func(target string, more ...string) []string { return add(target, append(more, "--dry-run")...) }
	l.appendFile("wrong", "not it\n")
	l.appendFile("ssh_config", "Host inner\n  HostName 127.0.0.1\n  ProxyJump root@one\n")
	me.expect(5, check("deputy@one", "--sudo-password-file", l.path("wrong")), "refuses the password")
	me.expect(5, check("deputy@one", "--sudo-password-file", ""), "no terminal to ask", "--sudo-password-file")
	me.expect(4, check("root@one:2223"), "cannot log in", "Connection refused", "ssh -l root -p 2223 one")
	me.expect(2, check("root@-oProxyCommand=x"), "is not [USER@]HOST")
	me.expect(2, check("root@one", "--package", l.path("web.car")), "is not the package formation")
	me.expect(0, check("root@inner"), "install formation 1")

	t.Log("on a terminal, sudo's password is asked for, and again after a mistake")
	typed := me.command(t.Context(), "script", "-qec", me.form+" "+strings.Join(check("deputy@one", "--sudo-password-file=", "--quiet"), " "), "/dev/null")
	screen := &syncBuffer{}
	typed.Env, typed.Stdout = me.environment(), screen
	keyboard, err := typed.StdinPipe()
	must(t, errors.Join(err, typed.Start()))
	for n, password := range []string{"not it", sudoPassword} {
		testwait.Until(t, patience(t), "the prompt", func() bool { return strings.Count(screen.String(), "password for sudo on deputy@one: ") > n })
		_, err := fmt.Fprintln(keyboard, password)
		must(t, err)
	}
	if err := typed.Wait(); err != nil || !strings.Contains(screen.String(), "install formation 1") {
		t.Errorf("%v\n%s", err, screen)
	}

	t.Log("sudo without a password, and a user who may not use it")
	s.sh("echo 'deputy ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers")
	me.expect(0, check("deputy@one", "--sudo-password-file", ""), "install formation 1")
	s.sh("echo 'deputy ALL=(ALL) NOPASSWD: /bin/true' >/etc/sudoers")
	me.expect(5, check("deputy@one"), "does not give a root shell", "is not allowed")
}

// The steps build on each other.
func TestE2ENodeUpgradeStopsAtTheFirstFailure(t *testing.T) {
	t.Parallel()
	l, add := newStockedLab(t)
	one, two, me := l.newServer("one"), l.newServer("two"), l.newUser("me").withKit()
	upgrade := []string{"node", "upgrade", "--package", l.buildPackage("2")}
	me.must(add("root@one")...)
	me.expect(1, append(upgrade, "root@two"), "has no node of this network")
	me.must(add("root@two")...)
	me.ship("db")
	me.awaitCopies("db", 1)

	one.sh("touch /usr/local/bin/formd")
	me.expect(1, upgrade, "stopped at root@one, before root@two", "not from the package")
	if version := two.sh("dpkg-query -Wf '${Version}' formation"); version != "1" {
		t.Errorf("the second server has version %s", version)
	}
	one.sh("rm /usr/local/bin/formd")
	me.expect(0, upgrade, "one has version 2", "two has version 2")

	must(t, os.Remove(me.home+"/.config/form/servers.json")) // as on another laptop
	me.expect(3, upgrade, "does not know how to log in to one, two")
}

func TestE2ENetworkFromALaptop(t *testing.T) {
	t.Parallel()
	l, add := newStockedLab(t)
	one, two, first := l.newServer("one"), l.newServer("two"), l.newUser("first")

	t.Log("a dry run changes nothing")
	first.expect(0, add("root@one", "--dry-run"), "has no KVM", "install formation 1", "found a network", "set ingress = true")
	if _, err := os.Stat(first.home + "/.config/form"); err == nil || one.has("/etc/formd") || one.has("/var/cache/formation") {
		t.Fatal("the dry run has left files")
	}

	t.Log("a firewall is named, and the command is repeated")
	one.sh("nft 'add table inet f; add chain inet f in { type filter hook input priority 0; }; " +
		"add rule inet f in tcp dport 2222 accept; add rule inet f in iif eth0 tcp flags syn reject with tcp reset; add rule inet f in iif eth0 meta l4proto udp reject'")
	r := first.expect(4, add("root@one"), "the firewall of one (nftables) has no rule", "does not answer on 51820/tcp or 51820/udp", "tcp dport 51820 accept", "recovery-words")
	words, err := os.ReadFile(first.home + "/.config/form/recovery-words")
	must(t, err)
	if len(strings.Fields(string(words))) != 24 || strings.Contains(r.talk, string(words[:20])) {
		t.Error("want 24 recovery words in the file, and none in the output")
	}
	one.sh("nft flush ruleset")
	first.expect(0, add("root@one"), one.ip)

	t.Log("the recovery words bring the network back on another laptop")
	stranger := l.newUser("stranger").withKit()
	stranger.expect(1, add("root@one"), "has a node of another network", "nothing was changed", "--key import")
	me := l.newUser("me").withKit("--key", "import", "--words-file", first.home+"/.config/form/recovery-words")
	formd := one.sh("cat /run/formd.pid")
	me.expect(0, add("root@one"), "which your key has founded")
	if one.sh("cat /run/formd.pid") != formd {
		t.Error("formd was restarted although nothing has changed")
	}
	me.must("base", "import", "default")
	me.ship("db")
	me.must("manage", "exec", "db", "--", "fake-disk", "write", "volumes", "4096", "precious")

	t.Log("the root key works from the laptop")
	unused := me.must("net", "invite", "--role", "node,owner")
	stranger.withKit("--ticket", me.must("net", "invite", "--role", "owner", "--max-replicas", "1")).must("ls")
	me.expect(0, []string{"member", "quota", stranger.key(), "--max-replicas", "7"}, "0/7")
	stranger.expect(5, []string{"member", "quota", stranger.key(), "--max-replicas", "9"})
	stranger.expect(5, add("root@two"), "only a member", "--join-file")
	me.must("member", "rm", stranger.key())
	stranger.expect(5, []string{"ls"}, "was removed")
	me.expect(0, []string{"member", "add", stranger.key()}, "0/1")
	me.expect(2, []string{"member", "rm", me.key()}, "your own key")
	me.expect(0, []string{"node", "operator", "one", me.key()}, "signed by the root")
	me.must("node", "operator", "one", "none")
	me.must("net", "invite", "rm", unused)
	me.expect(0, []string{"net", "invite", "ls"}, "node, owner", "revoked")
	l.newUser("late").withKit("--ticket", unused).expect(5, []string{"ls"})

	t.Log("a setting with which formd cannot start is taken back")
	me.expect(1, add("root@one", "--set", "listen=/ip4/0.0.0.0/tcp/2222"), "the port is in use", "runs with its earlier settings again")

	t.Log("a node that was installed without a ticket joins, and the data gets its copy")
	must(t, os.WriteFile(two.path("/tmp/formation.deb"), readFile(t, l.path("formation_1.deb")), 0o644))
	two.sh(`mkdir /etc/formd && printf 'vm-driver = "fake" # mine\nno-portmap = true\n' >/etc/formd/formd.toml && dpkg --force-confold -i /tmp/formation.deb`)
	r = me.expect(0, add("deputy@two"), "give up the node's own network", "fetch the base debian:12 from the other nodes", "make your key an operator")
	if strings.Contains(r.talk, "uploading the base") {
		t.Errorf("the base was uploaded, against the plan:\n%s", r.talk)
	}
	if settings := two.sh("cat /etc/formd/formd.toml /var/lib/formd/former-*/root.key"); !strings.Contains(settings, "# mine") || !strings.Contains(settings, "ingress = false") {
		t.Errorf("want the user's settings kept, and no ingress on a private address:\n%s", settings)
	}
	me.awaitCopies("db", 1)

	t.Log("a laptop drains each node in turn")
	me.expect(0, []string{"node", "drain", "one", "--wait"}, "drained")
	me.must("node", "undrain", "one")
	me.awaitCopies("db", 1)
	first.expect(5, []string{"node", "drain", "two"}, "does not know the server of two", "--ssh")
	first.expect(3, []string{"node", "drain", "two", "--ssh", "root@one"}, "nothing was changed")
	first.expect(0, []string{"node", "drain", "two", "--ssh", "root@two", "--wait"}, "drained")
	me.must("wait", "db")
	me.must("node", "undrain", "two", "--sudo-password-file", l.path("password"))
	me.awaitCopies("db", 1)

	t.Log("a node leaves with its data moved away")
	me.ship("db", "--name", "scratch", "--replicate", "off", "--on", "one")
	me.expect(1, []string{"node", "rm", "one"}, "the volumes of scratch/0 exist only on this node", "nothing was changed")
	me.must("rm", "--yes", "scratch")
	testwait.Until(t, patience(t), "a refusal because of the deleted app", func() bool {
		r := me.run("node", "rm", "one", "--dry-run")
		return r.code == 1 && strings.Contains(r.talk, "the volumes of the deleted scratch/0 exist only on this node")
	})
	me.must("manage", "disk", "erase", "--yes", "scratch")
	me.ship("site")
	me.expect(1, []string{"node", "rm", "one"}, "no other ingress serves site at", "--ingress", "nothing was changed")
	me.must(add("root@two", "--ingress")...)
	me.expect(0, []string{"node", "rm", "one", "--dry-run"}, "will no longer serve site at", "point those records at two", "db will have only one copy")
	me.must("rm", "--yes", "site")
	me.awaitCopies("db", 1)
	me.ship("web", "--name", "idle")
	me.must("manage", "stop", "idle")
	me.expect(3, []string{"node", "rm", "one", "--ssh", "root@two"}, "two is not the server of one")
	me.ship("db", "--name", "cold", "--on", "one")
	me.must("manage", "exec", "cold", "--", "fake-disk", "write", "volumes", "0", "frozen")
	me.must("manage", "update", "cold", "--on", "any")
	me.must("manage", "stop", "cold")
	me.ship("web", "--name", "keyed", "--on", "one", "--secret", "TOKEN="+l.path("password"))
	me.must("manage", "update", "keyed", "--on", "any")
	me.expect(0, []string{"node", "rm", "one", "--dry-run"}, "db/0", "cold/0", "remove the node from the network")
	if steps := me.repeatUntilDone(one, []string{"node", "rm", "one"}); !slices.Contains(steps, "drain") || one.has("/usr/bin/formd") {
		t.Errorf("want the node drained and uninstalled: %s", steps)
	}
	me.requireData("two")
	r = first.expect(0, add("root@two"), "is up to date") // this kit knows only the removed node
	if strings.Contains(r.talk, "is alone") || strings.Contains(r.talk, "starting the node") || strings.Contains(r.talk, "storing the base") {
		t.Errorf("the last node is rightly alone, and nothing has changed:\n%s", r.talk)
	}
	me.must("manage", "start", "cold")
	me.must("wait", "cold")
	if got := me.must("manage", "exec", "cold", "--", "fake-disk", "read", "volumes", "0", "6"); got != "frozen" {
		t.Errorf("the volume of the stopped app has %q", got)
	}
	me.must("wait", "keyed") // the new node has got the secret
	me.must("rm", "--yes", "cold")
	me.must("rm", "--yes", "keyed")

	t.Log("a member adds a server with a ticket, and removes it as its operator")
	l.appendFile("ticket", me.must("net", "invite", "--role", "node"))
	stranger.withKit("--ticket", me.must("net", "invite", "--role", "owner")).expect(0, add("root@one", "--join-file", l.path("ticket")), "join network")
	stranger.expect(5, []string{"node", "rm", "two"}, "not an operator of two")
	me.awaitCopies("db", 1)
	stranger.must("node", "rm", "one")
	me.requireData("two")
	if !testtier.All() {
		return // the nodes take long to find another one dead
	}

	t.Log("a dead node is removed, and the standby takes over")
	me.must(add("root@one")...)
	me.awaitCopies("db", 1)
	two.halt()
	me.expect(0, []string{"node", "rm", "two"}, "let one take db/0 over", "nothing is uninstalled")
	me.requireData("one")

	t.Log("a node that was only forgotten gets a new key, and one of another network makes room on request")
	three := l.newServer("three")
	me.must(add("root@three")...)
	me.must("node", "forget", "three", "--force")
	testwait.Until(t, patience(t), "three to learn of its removal", func() bool {
		return strings.Contains(string(readFile(t, three.path("/var/log/formd.log"))), "this node was removed")
	})
	me.requireData("one") // the kit asks the removed node first
	me.expect(0, add("root@three"), "move the files of the removed node")
	l.newUser("other").withKit().expect(0, add("root@three", "--replace"), "stop the node of network", "found a network")
	if former := strings.Fields(three.sh("ls /var/lib/formd/former-*/node.key")); len(former) != 2 {
		t.Errorf("want two former nodes: %s", former)
	}

	t.Log("the founder makes the network public")
	me.expect(0, []string{"net", "invite", "--public"}, "the network is public")
	me.expect(0, []string{"member", "quota", stranger.key(), "--max-state", "1M"}, "1 MiB")
}

// requireData checks that the network has only one node, which runs db with its data.
func (u user) requireData(node string) {
	u.t.Helper()
	if names := u.nodeNames(); !slices.Equal(names, []string{node}) {
		u.t.Fatalf("the nodes are %s, want %s", names, node)
	}
	u.must("wait", "db")
	u.must("manage", "exec", "db", "--", "fake-disk", "write", "volumes", "0", "writes are confirmed")
	if got := u.must("manage", "exec", "db", "--", "fake-disk", "read", "volumes", "4096", "8"); got != "precious" {
		u.t.Errorf("the volume has %q", got)
	}
}

func readFile(t *testing.T, path string) []byte {
	b, err := os.ReadFile(path)
	must(t, err)
	return b
}
