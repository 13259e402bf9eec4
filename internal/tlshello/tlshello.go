// Package tlshello reads the first message of a TLS client. It sends nothing, and sets no deadline.
package tlshello

import (
	"crypto/tls"
	"io"
	"net"
)

// Read returns the server name and the protocols that a client asks for. It may read beyond the hello.
func Read(r io.Reader) (name string, protocols []string, err error) {
	isRead := false
	err = tls.Server(overheardConn{source: r}, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		name, protocols, isRead = hello.ServerName, hello.SupportedProtos, true
		return nil, io.EOF // ends the handshake
	}}).Handshake()
	if isRead {
		err = nil
	}
	return name, protocols, err
}

// overheardConn has only the methods that a handshake calls.
type overheardConn struct {
	net.Conn
	source io.Reader
}

func (c overheardConn) Read(p []byte) (int, error) { return c.source.Read(p) }
func (overheardConn) Write(p []byte) (int, error)  { return len(p), nil }
