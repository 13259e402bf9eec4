package sshd

import (
	"context"
	"fmt"
	"io"
	"net"
	"time"

	"golang.org/x/crypto/ssh"
)

// forwardedConn opens a channel for a TCP connection (RFC 4254, section 7.2).
type forwardedConn struct {
	Host     string
	Port     uint32
	From     string
	FromPort uint32
}

// forwardedPort is a port on which the server listens for the client.
type forwardedPort struct {
	Host string
	Port uint32
}

// serveLocalForward serves one connection of ssh -L, -D or -W.
func serveLocalForward(ctx context.Context, c ssh.NewChannel) {
	var to forwardedConn
	if err := ssh.Unmarshal(c.ExtraData(), &to); err != nil {
		reject(c, ssh.ConnectionFailed, err.Error())
		return
	}
	dialer := net.Dialer{Timeout: 30 * time.Second}
	conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(to.Host, fmt.Sprint(to.Port)))
	if err != nil {
		reject(c, ssh.ConnectionFailed, err.Error())
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if channel, requests, err := c.Accept(); err == nil {
		relayConn(conn.(*net.TCPConn), channel, requests)
	}
}

// serveRemoteForwards serves ssh -R until the client is gone. Like OpenSSH it listens on
// loopback only.
func serveRemoteForwards(client ssh.Conn, requests <-chan *ssh.Request) {
	open := map[forwardedPort]*net.TCPListener{}
	for r := range requests {
		var at forwardedPort
		valid := ssh.Unmarshal(r.Payload, &at) == nil
		switch {
		case valid && r.Type == "tcpip-forward" && len(open) < maxChannels:
			l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(at.Port)})
			if err != nil {
				reply(r, false, nil)
				continue
			}
			at.Port = uint32(l.Addr().(*net.TCPAddr).Port)
			open[at] = l
			reply(r, true, ssh.Marshal(struct{ Port uint32 }{at.Port}))
			go acceptForClient(client, l, at)
		case valid && r.Type == "cancel-tcpip-forward" && open[at] != nil:
			reply(r, open[at].Close() == nil, nil)
			delete(open, at)
		default:
			reply(r, false, nil)
		}
	}
	for _, l := range open {
		l.Close()
	}
}

func acceptForClient(client ssh.Conn, l *net.TCPListener, at forwardedPort) {
	for {
		conn, err := l.AcceptTCP()
		if err != nil {
			return // the forward has ended
		}
		go func() {
			defer conn.Close()
			from := conn.RemoteAddr().(*net.TCPAddr)
			channel, requests, err := client.OpenChannel("forwarded-tcpip", ssh.Marshal(forwardedConn{at.Host, at.Port, from.IP.String(), uint32(from.Port)}))
			if err == nil { // else the client reports why it refused
				relayConn(conn, channel, requests)
			}
		}()
	}
}

// relayConn copies both ways until both have ended or the channel is closed. An error ends
// its direction as the end of the data does.
func relayConn(conn *net.TCPConn, channel ssh.Channel, requests <-chan *ssh.Request) {
	defer channel.Close()
	received := make(chan struct{})
	go func() {
		defer close(received)
		_, _ = io.Copy(conn, channel)
		_ = conn.CloseWrite()
	}()
	go func() {
		ssh.DiscardRequests(requests)
		<-received
		conn.Close()
	}()
	_, _ = io.Copy(channel, conn)
	_ = channel.CloseWrite()
	<-received
}
