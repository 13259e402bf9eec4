package guest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/hashicorp/yamux"
	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/internal/sshd"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// serveInheritedSSH is the unprivileged process of one SSH connection. Descriptor 3 is the
// client, and 4 the agent.
func serveInheritedSSH() error {
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("forbid tracing: %w", err)
	}
	client, err1 := net.FileConn(os.NewFile(3, "client"))
	agent, err2 := net.FileConn(os.NewFile(4, "agent"))
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	return serveSSHClient(client, agent)
}

func serveSSHClient(client, agent net.Conn) error {
	var private []byte
	if err := guestwire.ReadJSON(agent, &private); err != nil {
		return fmt.Errorf("read the host key: %w", err)
	}
	key, err := ssh.ParsePrivateKey(private)
	if err != nil {
		return err
	}
	session, err := yamux.Client(agent, guestwire.MuxConfig())
	if err != nil {
		return err
	}
	defer session.Close()
	return sshd.Serve(client, key, sshMachine{session})
}

type sshMachine struct{ agent *yamux.Session }

func (m sshMachine) CheckKey(user string, key ssh.PublicKey) error {
	return m.askPermission(sshRequest{User: user, Key: key.Marshal()})
}

func (m sshMachine) LogIn(user string, key ssh.PublicKey) error {
	return m.askPermission(sshRequest{User: user, Key: key.Marshal(), Proved: true})
}

func (m sshMachine) askPermission(r sshRequest) error {
	stream, err := m.sendRequest(r)
	if err != nil {
		return err
	}
	defer stream.Close()
	var granted bool
	if err := guestwire.ReadJSON(stream, &granted); err != nil || granted {
		return err
	}
	return fmt.Errorf("the key is not authorised for %.40q", r.User)
}

func (m sshMachine) Run(ctx context.Context, p sshd.Program, stdio guestwire.ExecIO) (int, error) {
	stream, err := m.sendRequest(sshRequest{Run: &p})
	if err != nil {
		return 0, err
	}
	return guestwire.RunExec(ctx, stream, stdio)
}

func (m sshMachine) sendRequest(r sshRequest) (net.Conn, error) {
	stream, err := m.agent.Open()
	if err != nil {
		return nil, err
	}
	if err := guestwire.WriteJSON(stream, r); err != nil {
		return nil, errors.Join(err, stream.Close())
	}
	return stream, nil
}
