package nbd

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"syscall"
)

// Numbers of requests and replies, from the protocol's specification.
const (
	requestMagic    = 0x25609513
	simpleMagic     = 0x67446698
	structuredMagic = 0x668e33ef
	requestBytes    = 28

	cmdRead        = 0
	cmdWrite       = 1
	cmdDisconnect  = 2
	cmdFlush       = 3
	cmdTrim        = 4
	cmdWriteZeroes = 6
	cmdBlockStatus = 7

	flagFUA       = 1 << 0
	flagNoHole    = 1 << 1
	flagOneExtent = 1 << 3

	lastChunk   = 1
	chunkData   = 1
	chunkStatus = 5
	chunkError  = 1<<15 + 1

	stateHoleOfZeros = 3

	errIO      = 5
	errInvalid = 22
	errNoSpace = 28
)

// maxExtents limits one reply to a block status. The client asks again for the rest.
const maxExtents = 256

type request struct {
	flags, command uint16
	cookie, offset uint64
	length         uint32
}

func (s *session) readRequest() (request, error) {
	b, err := s.in.Peek(requestBytes)
	if err != nil {
		return request{}, err
	}
	r := request{be.Uint16(b[4:]), be.Uint16(b[6:]), be.Uint64(b[8:]), be.Uint64(b[16:]), be.Uint32(b[24:])}
	if be.Uint32(b) != requestMagic {
		return r, fmt.Errorf("%w: request header %x", ErrProtocol, b)
	}
	_, err = s.in.Discard(requestBytes)
	return r, err
}

// isValid checks everything that the Disk relies on. A write beyond the end is invalid too: the
// specification suggests ENOSPC, after which QEMU would pause and repeat the write forever.
func (s *session) isValid(r request) bool {
	allowed, inside := uint16(flagFUA), r.length > 0 && r.offset <= s.size && uint64(r.length) <= s.size-r.offset
	switch r.command {
	case cmdRead, cmdWrite:
		inside = inside && r.length <= MaxPayload
	case cmdFlush:
		inside = true
	case cmdTrim:
	case cmdWriteZeroes:
		allowed |= flagNoHole
	case cmdBlockStatus:
		allowed, inside = allowed|flagOneExtent, inside && s.blockStatus
	default:
		return false
	}
	return inside && r.flags&^allowed == 0
}

// serveRequests carries a write out itself if it only reaches the host's cache. Each request that
// may wait for a device or a standby gets a goroutine.
func (s *session) serveRequests() error {
	for {
		r, err := s.readRequest()
		switch {
		case err != nil:
			return err
		case r.command == cmdDisconnect:
			return errDisconnect
		case !s.isValid(r):
			if r.command == cmdWrite {
				if _, err := io.CopyN(io.Discard, s.in, int64(r.length)); err != nil {
					return err
				}
			}
			s.sendResult(r, errInvalid)
		case r.command == cmdWrite:
			if err := s.serveWrite(r); err != nil {
				return err
			}
		case r.command == cmdRead && s.serveCachedRead(r):
		default:
			s.inBackground(func() { s.serveOther(r) })
		}
	}
}

// serveWrite returns only errors of the connection.
func (s *session) serveWrite(r request) (err error) {
	var data []byte
	release, waits := func() {}, s.waitingWrites.Load() > 0 || s.disk.WriteWouldWait()
	if n := int(r.length); n <= inputBuffer && !waits {
		if data, err = s.in.Peek(n); err == nil {
			_, err = s.in.Discard(n) // data stays valid until the next read
		}
	} else {
		data, release = takeBuffer(n)
		data = data[:n]
		_, err = io.ReadFull(s.in, data)
	}
	if err != nil {
		return err
	}
	if waits {
		s.waitingWrites.Add(1)
		s.inBackground(func() {
			err := s.disk.WriteAt(data, int64(r.offset))
			s.waitingWrites.Add(-1)
			release()
			s.finishChange(r, err)
		})
		return nil
	}
	defer release()
	if failure := s.disk.WriteAt(data, int64(r.offset)); failure != nil || r.flags&flagFUA == 0 {
		s.sendResult(r, errorNumber(failure))
	} else {
		s.inBackground(func() { s.finishChange(r, nil) })
	}
	return nil
}

func (s *session) inBackground(serve func()) {
	s.slots <- struct{}{}
	s.requests.Go(func() {
		defer func() { <-s.slots }()
		serve()
	})
}

// serveOther serves any valid request but a write.
func (s *session) serveOther(r request) {
	switch r.command {
	case cmdRead:
		s.serveRead(r)
	case cmdBlockStatus:
		s.serveBlockStatus(r)
	case cmdFlush:
		s.sendResult(r, errorNumber(s.disk.Flush()))
	default:
		s.finishChange(r, s.disk.Zero(int64(r.offset), int64(r.length)))
	}
}

// finishChange answers a request that has changed the disk, after the flush that it may ask for.
func (s *session) finishChange(r request, err error) {
	if err == nil && r.flags&flagFUA != 0 {
		err = s.disk.Flush()
	}
	s.sendResult(r, errorNumber(err))
}

func (s *session) serveRead(r request) {
	s.sendData(r, func(p []byte, off int64) bool {
		err := s.disk.ReadAt(p, off)
		if err != nil {
			s.sendResult(r, errorNumber(err))
		}
		return err == nil
	})
}

// serveCachedRead answers a small read if the host's cache has it. Waking another thread would take longer.
func (s *session) serveCachedRead(r request) bool {
	return r.length <= smallPayload && len(s.slots) == 0 && s.sendData(r, s.disk.ReadCached)
}

// sendData reads the data behind its header, so that one system call sends both.
func (s *session) sendData(r request, read func(p []byte, off int64) bool) bool {
	buffer, release := takeBuffer(int(r.length))
	defer release()
	head := appendSimpleReply(buffer[:0], r, 0)
	if s.structured {
		head = be.AppendUint64(appendChunkHeader(buffer[:0], r, chunkData, 8+r.length), r.offset)
	}
	reply := buffer[:len(head)+int(r.length)]
	ok := read(reply[len(head):], int64(r.offset))
	if ok {
		s.send(reply)
	}
	return ok
}

func (s *session) serveBlockStatus(r request) {
	extents := be.AppendUint32(nil, allocationContextID)
	at, left := int64(r.offset), int64(r.length)
	for count := 0; left > 0 && count < maxExtents && (count == 0 || r.flags&flagOneExtent == 0); count++ {
		length, hole, err := s.disk.Extent(at, left)
		if err != nil || length <= 0 {
			s.sendResult(r, errIO)
			return
		}
		length, state := min(length, left), uint32(0)
		if hole {
			state = stateHoleOfZeros
		}
		extents = be.AppendUint32(be.AppendUint32(extents, uint32(length)), state)
		at, left = at+length, left-length
	}
	s.send(append(appendChunkHeader(nil, r, chunkStatus, uint32(len(extents))), extents...))
}

// sendResult sends a reply without data.
func (s *session) sendResult(r request, errno uint32) {
	reply := make([]byte, 0, maxHeaderBytes)
	if s.structured && errno != 0 {
		s.send(be.AppendUint16(be.AppendUint32(appendChunkHeader(reply, r, chunkError, 6), errno), 0))
	} else {
		s.send(appendSimpleReply(reply, r, errno))
	}
}

func appendSimpleReply(to []byte, r request, errno uint32) []byte {
	return be.AppendUint64(be.AppendUint32(be.AppendUint32(to, simpleMagic), errno), r.cookie)
}

func appendChunkHeader(to []byte, r request, kind uint16, length uint32) []byte {
	to = be.AppendUint16(be.AppendUint16(be.AppendUint32(to, structuredMagic), lastChunk), kind)
	return be.AppendUint32(be.AppendUint64(to, r.cookie), length)
}

func errorNumber(err error) uint32 {
	switch {
	case err == nil:
		return 0
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return errNoSpace
	}
	return errIO
}

const (
	maxHeaderBytes = 28 // of a reply with data
	smallPayload   = 64 << 10
)

var (
	smallBuffers = sync.Pool{New: func() any { return new([maxHeaderBytes + smallPayload]byte) }}
	largeBuffers = sync.Pool{New: func() any { return new([maxHeaderBytes + MaxPayload]byte) }}
)

// takeBuffer returns room for a header and n bytes. It contains the data of earlier requests.
func takeBuffer(n int) (buffer []byte, release func()) {
	if n <= smallPayload {
		b := smallBuffers.Get().(*[maxHeaderBytes + smallPayload]byte)
		return b[:], func() { smallBuffers.Put(b) }
	}
	b := largeBuffers.Get().(*[maxHeaderBytes + MaxPayload]byte)
	return b[:], func() { largeBuffers.Put(b) }
}
