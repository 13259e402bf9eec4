package nbd

import (
	"encoding/binary"
	"fmt"
	"io"
)

var be = binary.BigEndian

// Numbers of the handshake, from the protocol's specification.
const (
	serverMagic      = 0x4e42444d41474943
	optionMagic      = 0x49484156454f5054
	optionReplyMagic = 0x3e889045565a9

	fixedNewstyle = 1
	noZeroes      = 2

	optExportName      = 1
	optAbort           = 2
	optList            = 3
	optInfo            = 6
	optGo              = 7
	optStructuredReply = 8
	optListMetaContext = 9
	optSetMetaContext  = 10

	repAck         = 1
	repServer      = 2
	repInfo        = 3
	repMetaContext = 4
	repUnsupported = 1<<31 + 1
	repInvalid     = 1<<31 + 3

	infoExport    = 0
	infoBlockSize = 3

	// exportFlags: has flags, flush, FUA, trim, write-zeroes.
	exportFlags = 1<<0 | 1<<2 | 1<<3 | 1<<5 | 1<<6

	allocationContext   = "base:allocation"
	allocationContextID = 1
)

const maxOptionBytes = 16 << 10

// negotiate returns nil when the client has chosen the disk. Every export name means that disk.
func (s *session) negotiate() error {
	s.send(be.AppendUint16(be.AppendUint64(be.AppendUint64(nil, serverMagic), optionMagic), fixedNewstyle|noZeroes))
	var head [16]byte
	if _, err := io.ReadFull(s.in, head[:4]); err != nil {
		return err
	}
	flags := be.Uint32(head[:])
	if flags&^noZeroes != fixedNewstyle {
		return fmt.Errorf("%w: handshake flags %#x", ErrProtocol, flags)
	}
	for {
		if _, err := io.ReadFull(s.in, head[:]); err != nil {
			return err
		}
		option, length := be.Uint32(head[8:]), be.Uint32(head[12:])
		if be.Uint64(head[:]) != optionMagic || length > maxOptionBytes {
			return fmt.Errorf("%w: option header %x", ErrProtocol, head)
		}
		data := make([]byte, length)
		if _, err := io.ReadFull(s.in, data); err != nil {
			return err
		}
		if option == optExportName {
			reply := s.appendExport(nil)
			if flags&noZeroes == 0 {
				reply = append(reply, make([]byte, 124)...)
			}
			s.send(reply)
			return nil
		}
		result := s.answerOption(option, data)
		s.sendOptionReply(option, result, nil)
		switch {
		case option == optAbort:
			return errDisconnect
		case option == optGo && result == repAck:
			return nil
		}
	}
}

// answerOption sends all replies to an option but the last, whose type it returns.
func (s *session) answerOption(option uint32, data []byte) uint32 {
	switch option {
	case optAbort:
	case optList, optStructuredReply:
		if len(data) > 0 {
			return repInvalid
		}
		if option == optList {
			s.sendOptionReply(option, repServer, make([]byte, 4)) // the empty name
		} else {
			s.structured = true
		}
	case optInfo, optGo:
		_, rest, ok := cutText(data)
		if !ok || len(rest) < 2 || len(rest) != 2+2*int(be.Uint16(rest)) {
			return repInvalid
		}
		s.sendOptionReply(option, repInfo, s.appendExport(be.AppendUint16(nil, infoExport)))
		sizes := be.AppendUint16(nil, infoBlockSize)
		for _, size := range []uint32{1, 4096, MaxPayload} { // smallest, preferred, largest
			sizes = be.AppendUint32(sizes, size)
		}
		s.sendOptionReply(option, repInfo, sizes)
	case optListMetaContext, optSetMetaContext:
		matches, ok := parseContextQueries(data, option == optListMetaContext)
		ok = ok && s.structured
		if option == optSetMetaContext {
			s.blockStatus = ok && matches
		}
		if !ok {
			return repInvalid
		}
		if matches {
			s.sendOptionReply(option, repMetaContext, append(be.AppendUint32(nil, allocationContextID), allocationContext...))
		}
	default:
		return repUnsupported
	}
	return repAck
}

// parseContextQueries reports whether a client asks for allocationContext. A listing allows patterns.
func parseContextQueries(data []byte, listing bool) (matches, ok bool) {
	if _, data, ok = cutText(data); !ok || len(data) < 4 {
		return false, false
	}
	count, data := be.Uint32(data), data[4:]
	matches = listing && count == 0
	for range count {
		var query string
		if query, data, ok = cutText(data); !ok {
			return false, false
		}
		matches = matches || query == allocationContext || listing && query == "base:"
	}
	return matches, len(data) == 0
}

// cutText splits off a text that follows its length.
func cutText(data []byte) (text string, rest []byte, ok bool) {
	if len(data) < 4 || uint64(be.Uint32(data)) > uint64(len(data)-4) {
		return "", nil, false
	}
	end := 4 + int(be.Uint32(data))
	return string(data[4:end]), data[end:], true
}

func (s *session) appendExport(to []byte) []byte {
	return be.AppendUint16(be.AppendUint64(to, s.size), exportFlags)
}

func (s *session) sendOptionReply(option, kind uint32, data []byte) {
	head := be.AppendUint32(be.AppendUint32(be.AppendUint64(nil, optionReplyMagic), option), kind)
	s.send(append(be.AppendUint32(head, uint32(len(data))), data...))
}
