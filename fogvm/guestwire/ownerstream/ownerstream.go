// Package ownerstream connects an owner to a confidential guest, past the guest's host.
//
// A stream is TLS 1.3 with a key on each side, and carries one request. The guest proves the key that the
// instance's grant names, which only guests with valid evidence get. The client proves the owner's key, or a
// limited key. The guest checks that key's scopes in the statements that it has verified. Certificates only carry
// the keys, so no clock matters.
package ownerstream

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"net"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// Request says what a stream is for. Exactly one field after Slot is set.
type Request struct {
	// Slot is the replica that the client wants. A host could connect it to another.
	Slot int `json:"slot"`

	Exec   *guestwire.ExecRequest `json:"exec,omitempty"`   // exec frames follow
	Port   int                    `json:"port,omitempty"`   // the bytes of a TCP connection follow, with half-close
	Logs   *LogOptions            `json:"logs,omitempty"`   // a line of JSON follows for each LogLine
	Status bool                   `json:"status,omitempty"` // a guestwire.Status follows as JSON, with the texts that the host never gets
}

// LogOptions select lines of the app's output.
type LogOptions struct {
	Tail   int       `json:"tail,omitempty"` // the number of last lines; 0: all, negative: none
	Follow bool      `json:"follow,omitempty"`
	Since  time.Time `json:"since,omitzero"`
	Pack   string    `json:"pack,omitempty"` // only the lines of the latest start of this pack
}

// LogLine is a line of the app's output, or with End the end of the lines. A stream without End was cut short.
type LogLine struct {
	Time time.Time `json:"time,omitzero"`
	Text []byte    `json:"text,omitempty"`
	End  bool      `json:"end,omitempty"`
}

type reply struct {
	Error string     `cbor:"error,omitempty"`
	Code  codes.Code `cbor:"code,omitempty"`
}

const (
	protocol   = "formation-owner/1"
	maxRequest = 1 << 20
	maxReply   = 8 << 10
)

// newTLSConfig returns the configuration of one end. check gets the key that the other end has proven.
func newTLSConfig(own ed25519.PrivateKey, check func(stmt.Key) error) (*tls.Config, error) {
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(nil, template, template, own.Public(), own)
	if err != nil {
		return nil, err
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocol}, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: own}}, ClientAuth: tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // VerifyConnection compares the key instead
		VerifyConnection: func(s tls.ConnectionState) error {
			key, err := peerKey(s)
			if err != nil {
				return err
			}
			return check(key)
		},
	}, nil
}

func peerKey(s tls.ConnectionState) (stmt.Key, error) {
	if len(s.PeerCertificates) > 0 && s.NegotiatedProtocol == protocol {
		if key, ok := s.PeerCertificates[0].PublicKey.(ed25519.PublicKey); ok {
			return stmt.Key(key), nil
		}
	}
	return stmt.Key{}, errors.New("the other end does not speak the owner's protocol")
}

// ErrImpostor means that the other end of a stream lacks the instance's key.
var ErrImpostor = errors.New("the node has connected you to something that is not a guest of this instance")

// Open sends a request over c, which leads to the guest. instance is the key in the grant, which the caller
// must have verified. Open takes ownership of c. ctx limits only the wait for the reply.
func Open(ctx context.Context, c net.Conn, own ed25519.PrivateKey, instance stmt.Key, r Request) (_ *tls.Conn, err error) {
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer func() {
		if !stop() {
			err = ctx.Err()
		} else if err != nil {
			c.Close()
		}
	}()
	cfg, err := newTLSConfig(own, func(key stmt.Key) error {
		if key != instance {
			return ErrImpostor
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	body, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	stream := tls.Client(c, cfg)
	var answer reply
	if err = custody.WriteMessage(stream, body); err == nil {
		err = custody.ReadMessage(stream, maxReply, &answer)
	}
	if err != nil {
		return nil, fmt.Errorf("connect to the confidential guest: %w", err)
	}
	if answer.Error != "" {
		return nil, answer.Code.Or(answer.Error).Wrap(errors.New(answer.Error))
	}
	return stream, nil
}
