package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// A refused login lists the users that can log in, unless its user is one of them.
func TestRefusedLogin(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	bin := t.TempDir()
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	public, err := ssh.NewPublicKey(testKey(3).Public())
	must(t, err)
	hostKey := string(ssh.MarshalAuthorizedKey(public))
	web := api.Instance{
		ID: h.addInstance(appspec.Spec{Name: "web", Replicas: 1}), Name: "web", Pack: somePack, Owner: stmt.KeyOf(h.owner),
		Replicas: []api.Replica{{Node: stmt.KeyOf(testKey(9)), SSHHostKey: &hostKey, Phase: "running", Ready: true, Live: "alive"}},
	}
	for _, c := range []struct {
		user, exit string
		packs      []api.Pack
		want       []string // nil means no output
	}{
		{"nobody-there", "255", []api.Pack{{CID: somePack, Users: []string{"bigdog", "eve"}}},
			[]string{"the pack of web has no USER nobody-there", "form ssh bigdog@web", "form ssh eve@web", "USER username:nobody-there"}},
		{"nobody-there", "255", []api.Pack{{CID: somePack}}, []string{"form ssh root@web", "USER username:nobody-there"}},
		{"nobody-there", "255", nil, []string{"nobody-there may have no account in web", "USER username:nobody-there"}},
		{"bigdog", "255", []api.Pack{{CID: somePack, Users: []string{"bigdog"}}}, nil},
		{"root", "255", []api.Pack{{CID: somePack}}, nil},
		{"nobody-there", "1", []api.Pack{{CID: somePack}}, nil},
	} {
		must(t, os.WriteFile(filepath.Join(bin, "ssh"), []byte("#!/bin/sh\nexit "+c.exit+"\n"), 0o755))
		h.daemon.packs = c.packs
		a, conn, talk := h.app()
		err := a.runSSH(t.Context(), conn, web, client.Ref{User: c.user, Slot: -1}, nil, sshOptions{})
		if status := usererr.ExitStatus(0); !errors.As(err, &status) || status.Error() != "exit status "+c.exit {
			t.Errorf("%+v: %v", c, err)
		}
		if c.want == nil && talk.Len() > 0 {
			t.Errorf("%+v: %s", c, talk)
		}
		for _, w := range c.want {
			if !strings.Contains(talk.String(), w) {
				t.Errorf("%+v: %s", c, talk)
			}
		}
	}
}

func TestSSHArgs(t *testing.T) {
	got := strings.Join(sshArgs(sshCall{
		self: "/opt/it's/form", global: []string{"--peer", "/ip4/192.0.2.1/tcp/1/p2p/Q", "--quiet"}, via: viaMesh, instance: "abc", slot: 1,
		user: "bigdog", alias: "abc-1.formation", known: "/home/100% me/known", key: "/k/id", command: []string{"id", "-u"},
		opts: sshOptions{options: []string{"ForwardAgent=yes"}, forwards: []string{"1:h:2"}, tty: 1},
	}), "\n")
	want := `-o
ProxyCommand='/opt/it'\''s/form' '--peer' '/ip4/192.0.2.1/tcp/1/p2p/Q' '--quiet' 'proxy' '--via' 'mesh' 'abc/1' %p
-o
UserKnownHostsFile="/home/100%% me/known"
-o
GlobalKnownHostsFile=/dev/null
-o
HostKeyAlias=abc-1.formation
-o
StrictHostKeyChecking=yes
-o
CheckHostIP=no
-o
UpdateHostKeys=no
-o
BatchMode=yes
-o
IdentitiesOnly=yes
-o
LogLevel=ERROR
-i
/k/id
-p
22
-l
bigdog
-o
ForwardAgent=yes
-L
1:h:2
-t
--
abc-1.formation
id
-u`
	if got != want {
		t.Errorf("ssh arguments:\n%s\nwant:\n%s", got, want)
	}
}
