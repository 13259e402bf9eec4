// Package sitelink is what an ingress shares with a confidential guest, which ends the TLS of its site itself.
//
// Each connection from the ingress starts with a Hello. Neither side trusts the other: the guest cannot verify
// anything in a Hello, and any node can send one. So the guest keeps no certificate that one ingress could
// spoil for another. Certificates are public, and each ingress brings the one for its own visitors.
package sitelink

import (
	"encoding/json"
	"io"

	"github.com/formthefog/formation/internal/framing"
)

// The kinds of a Hello.
const (
	KindVisit  = "visit"  // a client's TLS follows
	KindStatus = "status" // the guest answers with a Status
	KindOrder  = "order"  // the guest sends Steps, and gets a Response to each that has a Request
)

// Chain is a certificate and then its issuers, in DER.
type Chain [][]byte

// Hello is the first message of an ingress.
type Hello struct {
	Kind string `json:"kind"`
	Name string `json:"name"` // of the site, in lower case
	// Client is the address and port of a visitor, and Chain the certificate to show. Both may be empty.
	Client string `json:"client,omitempty"`
	Chain  Chain  `json:"chain,omitempty"`
	// Directory is the URL of the ACME directory for an order.
	Directory string `json:"directory,omitempty"`
	// Order names an order. In a visit by an authority, it selects the answer to that order's challenge.
	Order string `json:"order,omitempty"`
}

// Status describes a guest's key, and its orders for one name.
type Status struct {
	Key      []byte `json:"key"`             // a SubjectPublicKeyInfo
	Chain    Chain  `json:"chain,omitempty"` // from the last order, whoever has asked for that
	Ordering bool   `json:"ordering,omitempty"`
}

// Step is a guest's request to the authority, or else the end of its order.
type Step struct {
	Request *Request `json:"request,omitempty"`
	Chain   Chain    `json:"chain,omitempty"`
	Error   string   `json:"error,omitempty"`
}

// Request is an HTTP request of ACME, which the ingress carries out. A guest that did so itself could be
// pointed at its own private ports.
type Request struct {
	Method string `json:"method"`
	URL    string `json:"url"`
	Body   []byte `json:"body,omitempty"`
}

// Response is the authority's answer to a Request.
type Response struct {
	Status int                 `json:"status"`
	Header map[string][]string `json:"header,omitempty"`
	Body   []byte              `json:"body,omitempty"`
}

// MaxMessage is the size limit of a message, in bytes.
const MaxMessage = 64 << 10

// WriteMessage writes a value as JSON, after its length in four big-endian bytes.
func WriteMessage(w io.Writer, v any) error {
	return framing.Write(w, MaxMessage, json.Marshal, v)
}

// ReadMessage reads exactly what WriteMessage wrote. The start of an HTTP request or of TLS is too large a length.
func ReadMessage(r io.Reader, v any) error {
	return framing.Read(r, MaxMessage, json.Unmarshal, v)
}
