package forward

import (
	"crypto/subtle"
	"encoding/binary"
	"fmt"

	"golang.org/x/crypto/blake2s"
)

// Messages of the WireGuard protocol (whitepaper, section 5.4): the first byte is
// the kind, three zero bytes follow.
const (
	initiation  = 1
	response    = 2
	cookieReply = 3
	transport   = 4

	initiationSize  = 148
	responseSize    = 92
	cookieReplySize = 64
	transportMin    = 32

	macSize = 16 // size of each of the two MACs that end a handshake message
)

// Is reports whether b looks like a WireGuard datagram. No other protocol on the port starts like
// one: QUIC's first byte has 0x40 set (RFC 9443).
func Is(b []byte) bool {
	if len(b) < transportMin || b[1]|b[2]|b[3] != 0 {
		return false
	}
	switch b[0] {
	case initiation:
		return len(b) == initiationSize
	case response:
		return len(b) == responseSize
	case cookieReply:
		return len(b) == cookieReplySize
	case transport:
		return len(b)%16 == 0
	}
	return false
}

func senderIndex(b []byte) uint32 { return binary.LittleEndian.Uint32(b[4:]) }

// receiverIndex returns the index that identifies the receiver's session.
func receiverIndex(b []byte) uint32 {
	if b[0] == response {
		return binary.LittleEndian.Uint32(b[8:])
	}
	return binary.LittleEndian.Uint32(b[4:])
}

// macKey returns the key for the first MAC of messages to the given public key.
func macKey(public [32]byte) [blake2s.Size]byte {
	return blake2s.Sum256(append([]byte("mac1----"), public[:]...))
}

// isAddressedTo reports whether the first MAC of a handshake message matches key.
func isAddressedTo(b []byte, key *[blake2s.Size]byte) bool {
	at := len(b) - 2*macSize
	return subtle.ConstantTimeCompare(firstMAC(b, key), b[at:at+macSize]) == 1
}

func firstMAC(b []byte, key *[blake2s.Size]byte) []byte {
	h, err := blake2s.New128(key[:])
	if err != nil {
		panic(fmt.Sprint("blake2s with a key of 32 bytes: ", err))
	}
	h.Write(b[:len(b)-2*macSize])
	return h.Sum(nil)
}
