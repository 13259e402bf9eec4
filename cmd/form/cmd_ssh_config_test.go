package main

import (
	"crypto/ed25519"
	"encoding/pem"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// The real OpenSSH logs in with the printed settings, whichever replica answers. It refuses a guest
// whose key the swarm has not published.
func TestSSHConfigWithOpenSSH(t *testing.T) {
	if words := os.Getenv("FORMATION_TEST_FORM"); words != "" {
		standForForm(words)
	}
	program, err := exec.LookPath("ssh")
	if err != nil {
		t.Skip("ssh is not installed")
	}
	dir := t.TempDir()
	login := testKey(7)
	block, err := ssh.MarshalPrivateKey(login, "")
	must(t, err)
	var list []api.Replica
	for slot := range 2 {
		key := testKey(byte(20 + slot))
		signer, err := ssh.NewSignerFromKey(key)
		must(t, err)
		public := string(ssh.MarshalAuthorizedKey(signer.PublicKey()))
		list = append(list, api.Replica{Slot: slot, SSHHostKey: &public})
		serveSSH(t, filepath.Join(dir, string(rune('0'+slot))), key, login)
	}
	serveSSH(t, filepath.Join(dir, "2"), testKey(22), login) // a stranger
	keys, err := hostKeyLines("hello", "hello", list)
	must(t, err)
	// The test binary stands in for form: it connects to the socket that "to" names.
	form := filepath.Join(dir, "it's form")
	script := "#!/bin/sh\nFORMATION_TEST_FORM=\"$*\" FORMATION_TEST_DIR='" + dir + "' exec '" + os.Args[0] + "' -test.run='^TestSSHConfigWithOpenSSH$'\n"
	config := sshBlock(sshTarget{self: form, global: []string{"--quiet"}, name: "hello", id: "abc", user: "bigdog", replicas: 2, key: filepath.Join(dir, "id")})
	for name, text := range map[string]string{
		"it's form": script, "id": string(pem.EncodeToMemory(block)), "config": config, "keys": keys,
	} {
		mode := os.FileMode(0o600)
		if name == "it's form" {
			mode = 0o700
		}
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), mode))
	}
	for to, want := range map[string]string{"0": "bigdog\n", "1": "bigdog\n", "2": ""} {
		must(t, os.WriteFile(filepath.Join(dir, "to"), []byte(to), 0o600))
		cmd := exec.CommandContext(t.Context(), program, "-F", filepath.Join(dir, "config"), "-o", "BatchMode=yes", "hello", "id -un")
		var talk strings.Builder
		cmd.Stderr = &talk
		out, err := cmd.Output()
		if string(out) != want || (err == nil) != (want != "") {
			t.Errorf("VM %s: %q, %v, want %q:\n%s", to, out, err, want, talk.String())
		}
	}
}

// standForForm implements the form commands that the settings use.
func standForForm(words string) {
	dir := os.Getenv("FORMATION_TEST_DIR")
	fail := func(err error) {
		if err != nil {
			os.Stderr.WriteString(err.Error() + "\n")
			os.Exit(1)
		}
	}
	if words == "--quiet ssh-config abc --host-keys-as hello" {
		b, err := os.ReadFile(filepath.Join(dir, "keys"))
		fail(err)
		_, err = os.Stdout.Write(b)
		fail(err)
		os.Exit(0)
	}
	if words != "--quiet proxy abc 22" {
		os.Stderr.WriteString("unexpected: form " + words + "\n")
		os.Exit(1)
	}
	to, err := os.ReadFile(filepath.Join(dir, "to"))
	fail(err)
	c, err := net.Dial("unix", filepath.Join(dir, string(to)))
	fail(err)
	go func() {
		_, _ = io.Copy(os.Stdout, c)
		os.Exit(0)
	}()
	// ssh ends this process with SIGHUP, which the parent of the tests may have set to ignored.
	_, err = io.Copy(c, os.Stdin)
	fail(err)
	os.Exit(0)
}

// serveSSH acts as a guest that accepts one key and answers every command with the user's name.
func serveSSH(t *testing.T, socket string, host, login ed25519.PrivateKey) {
	t.Helper()
	signer, err := ssh.NewSignerFromKey(host)
	must(t, err)
	in, err := ssh.NewPublicKey(login.Public())
	must(t, err)
	c := &ssh.ServerConfig{PublicKeyCallback: func(_ ssh.ConnMetadata, k ssh.PublicKey) (*ssh.Permissions, error) {
		if string(k.Marshal()) != string(in.Marshal()) {
			return nil, os.ErrPermission
		}
		return nil, nil
	}}
	c.AddHostKey(signer)
	l, err := net.Listen("unix", socket)
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return // closed by the test's end
			}
			go answerSSH(conn, c)
		}
	}()
}

func answerSSH(conn net.Conn, c *ssh.ServerConfig) {
	defer conn.Close()
	s, channels, requests, err := ssh.NewServerConn(conn, c)
	if err != nil {
		return // the client reports the error
	}
	go ssh.DiscardRequests(requests)
	for n := range channels {
		ch, asked, err := n.Accept()
		if err != nil {
			return
		}
		for r := range asked {
			_ = r.Reply(r.Type == "exec", nil)
			if r.Type == "exec" {
				_, _ = io.WriteString(ch, s.User()+"\n")
				_, _ = ch.SendRequest("exit-status", false, []byte{0, 0, 0, 0})
				_ = ch.Close()
			}
		}
	}
}
