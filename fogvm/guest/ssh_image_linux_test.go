package guest

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/fogvm/guest/internal/sshd"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newTestKey(t *testing.T) (private []byte, public string, signer ssh.Signer) {
	seed := guestwire.NewHostKeySeed()
	private = orPanic(seed.EncodeFile())
	return private, seed.Public(), orPanic(ssh.ParsePrivateKey(private))
}

// dialAgent logs in to an agent, whose child runs in this process.
func dialAgent(t *testing.T, a *agent, user string, key ssh.Signer) (*ssh.Client, error) {
	private, _, host := newTestKey(t)
	l := orPanic(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	ours, theirs := net.Pipe()
	go a.serveSSHChild(ours, private, func() {})
	go func() { serveSSHClient(orPanic(l.Accept()), theirs) }()
	return ssh.Dial("tcp", l.Addr().String(), &ssh.ClientConfig{User: user, Auth: []ssh.AuthMethod{ssh.PublicKeys(key)}, HostKeyCallback: ssh.FixedHostKey(host.PublicKey())})
}

func TestImageSSH(t *testing.T) {
	skipUnlessRoot(t)
	_, public, owner := newTestKey(t)
	a := newAgent(slog.New(slog.DiscardHandler), nil)
	a.procs, a.config.Image = startReaper(t), "web:1"
	check(t, a.keys.ReplaceOwnerKeys([]string{public}))
	t.Cleanup(a.stopApp)
	client := orPanic(dialAgent(t, a, "nobody", owner))
	defer client.Close()

	t.Run("strangers and unknown users are refused", func(t *testing.T) {
		_, _, stranger := newTestKey(t)
		for user, key := range map[string]ssh.Signer{"root": stranger, "no-such-user": owner} {
			if _, err := dialAgent(t, a, user, key); err == nil || !strings.Contains(err.Error(), "unable to authenticate") {
				t.Errorf("%s: %v", user, err)
			}
		}
	})
	t.Run("no program starts before the login", func(t *testing.T) {
		ours, theirs := net.Pipe()
		go func() {
			defer theirs.Close()
			guestwire.WriteJSON(theirs, sshRequest{User: "nobody", Run: &sshd.Program{Command: "true"}})
		}()
		if err := (&sshLogin{agent: a}).serveRequest(ours); err == nil {
			t.Error("a request to run a program was accepted before the login")
		}
	})
	t.Run("streams and exit code of an account without a shell", func(t *testing.T) {
		data := make([]byte, 5<<20)
		rand.Read(data)
		var talk bytes.Buffer
		s := orPanic(client.NewSession())
		s.Stdin, s.Stderr = bytes.NewReader(data), &talk
		out, err := s.Output("cat; id -un >/dev/stderr; exit 7")
		var exit *ssh.ExitError
		if !errors.As(err, &exit) || exit.ExitStatus() != 7 || !bytes.Equal(out, data) || talk.String() != "nobody\n" {
			t.Errorf("%v, %d bytes, %q", err, len(out), &talk)
		}
	})
	t.Run("a terminal is resized and hung up", func(t *testing.T) {
		s := orPanic(client.NewSession())
		out := bufio.NewReader(orPanic(s.StdoutPipe()))
		line := func() string { return strings.TrimSpace(orPanic(out.ReadString('\n'))) }
		defer time.AfterFunc(time.Minute, func() { s.Close() }).Stop()
		// Not bash: it blocks SIGWINCH for good if that signal arrives at the wrong moment.
		const script = `exec dash -c 'trap "stty size" WINCH; echo $$; echo $TERM $(stty size); while sleep 0.05; do :; done'`
		if err := errors.Join(s.RequestPty("vt100", 0, 0, nil), s.Start(script)); err != nil {
			t.Fatal(err)
		}
		pid, first := orPanic(strconv.Atoi(line())), line()
		check(t, s.WindowChange(50, 132))
		if second := line(); first != "vt100 24 80" || second != "50 132" {
			t.Errorf("got %q, %q", first, second)
		}
		s.Close()
		testwait.Until(t, time.Minute, "the program ends with its session", func() bool { return syscall.Kill(pid, 0) != nil })
	})
	t.Run("ports are forwarded both ways", func(t *testing.T) {
		l := orPanic(client.Listen("tcp", "127.0.0.1:0"))
		near, far := orPanic(client.Dial("tcp", l.Addr().String())), orPanic(l.Accept())
		orPanic(io.WriteString(far, "hello"))
		far.Close()
		if got, err := io.ReadAll(near); err != nil || string(got) != "hello" {
			t.Errorf("%v, %q", err, got)
		}
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
}
