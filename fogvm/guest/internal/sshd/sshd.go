// Package sshd is the SSH and SFTP server of guests that run a container image.
//
// It serves logins by key, commands, terminals, SFTP and TCP forwarding in both directions. It
// needs no privileges: its caller checks the keys and starts the programs. It supports no
// passwords, and forwards neither agents nor X11.
package sshd

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"

	"github.com/pkg/sftp"
	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// Machine is the system that clients log in to.
type Machine interface {
	// CheckKey returns nil if the key is authorised for the user.
	CheckKey(user string, key ssh.PublicKey) error
	// LogIn is called once, when the client has proved that it has such a key.
	LogIn(user string, key ssh.PublicKey) error
	// Run runs a program as that user, and sends it SIGHUP when ctx ends.
	Run(ctx context.Context, p Program, stdio guestwire.ExecIO) (code int, err error)
}

// maxChannels bounds the sessions and forwarded connections that one client opens.
const maxChannels = 256

// Serve serves one connection until it ends. The caller limits the time for logging in.
func Serve(conn net.Conn, hostKey ssh.Signer, m Machine) error {
	config := &ssh.ServerConfig{
		ServerVersion: "SSH-2.0-Formation",
		PublicKeyCallback: func(c ssh.ConnMetadata, key ssh.PublicKey) (*ssh.Permissions, error) {
			return &ssh.Permissions{}, m.CheckKey(c.User(), key)
		},
		VerifiedPublicKeyCallback: func(c ssh.ConnMetadata, key ssh.PublicKey, p *ssh.Permissions, _ string) (*ssh.Permissions, error) {
			return p, m.LogIn(c.User(), key)
		},
	}
	config.AddHostKey(hostKey)
	client, channels, requests, err := ssh.NewServerConn(conn, config)
	if err != nil {
		return err
	}
	defer client.Close()
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	tasks.Go(func() { serveRemoteForwards(client, requests) })
	places := make(chan struct{}, maxChannels)
	for c := range channels {
		if len(places) == maxChannels {
			reject(c, ssh.ResourceShortage, "too many channels")
			continue
		}
		places <- struct{}{}
		tasks.Go(func() {
			defer func() { <-places }()
			switch c.ChannelType() {
			case "session":
				serveSession(ctx, c, m)
			case "direct-tcpip":
				serveLocalForward(ctx, c)
			default:
				reject(c, ssh.UnknownChannelType, "not supported")
			}
		})
	}
	return nil
}

// reject and reply ignore errors: those mean that the client is gone, which ends the read loop.
func reject(c ssh.NewChannel, why ssh.RejectionReason, text string) { _ = c.Reject(why, text) }
func reply(r *ssh.Request, ok bool, payload []byte)                 { _ = r.Reply(ok, payload) }

// ServeSFTP serves files with the permissions of this process, until in ends.
func ServeSFTP(in io.Reader, out io.WriteCloser) error {
	server, err := sftp.NewServer(struct {
		io.Reader
		io.WriteCloser
	}{in, out})
	if err == nil {
		err = server.Serve()
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
