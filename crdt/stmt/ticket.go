package stmt

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"
)

// Limits of a [Ticket].
const (
	// MaxTicket is the longest ticket in characters.
	MaxTicket = 8 << 10
	// MaxBootstrap is the largest number of bootstrap addresses and of base
	// publishers in a ticket.
	MaxBootstrap = 16
	// MaxNetworkName is the longest network name in bytes.
	MaxNetworkName = 64
	maxAddress     = 256
	ticketPrefix   = "form1"
	// publicPrefix starts a public ticket.
	publicPrefix    = "form2"
	ticketSumLength = 4
)

// ErrTicket is wrapped by every error of [ParseTicket].
var ErrTicket = errors.New("stmt: invalid ticket")

// Ticket is everything needed to join a network: its name and root, addresses of nodes, and an
// invite. Anybody who has a ticket with an InviteSeed can join until the invite expires, so treat
// it as a password.
type Ticket struct {
	Name           string   `cbor:"name"`
	Root           Key      `cbor:"root,omitzero"`       // zero: an open network
	Bootstrap      []string `cbor:"boot,omitempty"`      // multiaddrs with /p2p/…
	InviteSeed     []byte   `cbor:"seed,omitempty"`      // Ed25519 seed of the invite key
	Invite         []byte   `cbor:"invite,omitempty"`    // the root's raw invite statement
	BasePublishers []Key    `cbor:"publish,omitempty"`   // keys whose base names to trust
	Operators      []Key    `cbor:"operators,omitempty"` // the operators that a joining node names; at most MaxOperators
	Settings                // of the network
}

// Network returns the ID of the ticket's network.
func (t Ticket) Network() NetworkID { return t.NetworkID(t.Name, t.Root) }

// Public reports whether the ticket's invite is meant to be published. [ParseTicket] has verified it.
func (t Ticket) Public() bool {
	var inv InviteBody
	s, err := Reread(t.Invite)
	return err == nil && Unmarshal(s.Body, &inv) == nil && inv.Public
}

// HasTicketPrefix reports whether s begins like a ticket.
func HasTicketPrefix(s string) bool {
	return strings.HasPrefix(s, ticketPrefix) || strings.HasPrefix(s, publicPrefix)
}

// Join returns the member statement that admits key to role by the ticket's invite. It works
// offline. Errors wrap ErrExpired, or ErrTicket if the ticket has no usable invite for role.
func (t Ticket) Join(key Key, role Role, now time.Time) ([]byte, error) {
	if len(t.InviteSeed) != ed25519.SeedSize || len(t.Invite) == 0 {
		return nil, fmt.Errorf("%w: it contains no invite", ErrTicket)
	}
	raw, err := SignMember(ed25519.NewKeyFromSeed(t.InviteSeed), t.Network(), MemberBody{Key: key, Role: role}, t.Invite, 0, 0)
	if err != nil {
		return nil, err
	}
	m, err := CheckMember(raw, t.Network(), t.Root)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrTicket, err)
	}
	if m.Expires <= now.Unix() {
		return nil, fmt.Errorf("%w: the invite expired at %s, and this machine's clock shows %s", ErrExpired,
			time.Unix(m.Expires, 0).UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	return raw, nil
}

// String returns the ticket's text: "form1", or "form2" if it is public, then unpadded URL base64 of its
// canonical bytes and the first four bytes of their SHA-256. It panics when a
// field is not encodable, which only invalid UTF-8 can cause.
func (t Ticket) String() string {
	b := must(Marshal(t))
	sum := sha256.Sum256(b)
	prefix := ticketPrefix
	if t.Public() {
		prefix = publicPrefix
	}
	return prefix + base64.RawURLEncoding.EncodeToString(append(b, sum[:ticketSumLength]...))
}

// ParseTicket is the inverse of [Ticket.String]; it ignores all white space. If the ticket has an
// invite, the root must have signed it for the ticket's seed. Errors wrap ErrTicket.
func ParseTicket(s string) (Ticket, error) {
	var t Ticket
	if len(s) > MaxTicket {
		return t, fmt.Errorf("%w: %d characters", ErrTicket, len(s))
	}
	s = strings.Join(strings.Fields(s), "")
	if !HasTicketPrefix(s) {
		return t, fmt.Errorf("%w: it does not begin with %q", ErrTicket, ticketPrefix)
	}
	text := s[len(ticketPrefix):]
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(b) < ticketSumLength {
		if at := strings.IndexFunc(text, isNotBase64); at >= 0 {
			r, _ := utf8.DecodeRuneInString(text[at:])
			return t, fmt.Errorf("%w: it contains the invalid character %q; copy it again", ErrTicket, r)
		}
		return t, fmt.Errorf("%w: it is incomplete; copy it whole", ErrTicket)
	}
	b, sum := b[:len(b)-ticketSumLength], b[len(b)-ticketSumLength:]
	if h := sha256.Sum256(b); string(h[:ticketSumLength]) != string(sum) {
		return t, fmt.Errorf("%w: it is incomplete, or a character is mistyped; copy it whole", ErrTicket)
	}
	if len(b) == 0 || b[0]>>5 != majorMap {
		return t, fmt.Errorf("%w: not a map", ErrTicket)
	}
	if err := Unmarshal(b, &t); err != nil {
		return t, fmt.Errorf("%w: %w", ErrTicket, err)
	}
	if t.Public() != strings.HasPrefix(s, publicPrefix) {
		return t, fmt.Errorf("%w: a character is mistyped; copy it whole", ErrTicket)
	}
	return t, t.checkShape()
}

func isNotBase64(r rune) bool {
	return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && r != '-' && r != '_'
}

func (t Ticket) checkShape() error {
	if t.Name == "" || len(t.Name) > MaxNetworkName || len(t.Bootstrap) > MaxBootstrap || len(t.BasePublishers) > MaxBootstrap ||
		len(t.Operators) > MaxOperators {
		return fmt.Errorf("%w: a field is missing or too long", ErrTicket)
	}
	if err := t.Check(); err != nil {
		return fmt.Errorf("%w: %w", ErrTicket, err)
	}
	for _, a := range t.Bootstrap {
		if len(a) > maxAddress {
			return fmt.Errorf("%w: address of %d bytes", ErrTicket, len(a))
		}
	}
	if len(t.InviteSeed) == 0 && len(t.Invite) == 0 {
		return nil
	}
	if len(t.InviteSeed) != ed25519.SeedSize {
		return fmt.Errorf("%w: invite seed of %d bytes", ErrTicket, len(t.InviteSeed))
	}
	inv := &Statement{
		Network: t.Network(), Via: t.Invite, Author: KeyOf(ed25519.NewKeyFromSeed(t.InviteSeed)),
	}
	if _, err := checkInvite(inv, t.Root); err != nil {
		return fmt.Errorf("%w: %w", ErrTicket, err)
	}
	return nil
}
