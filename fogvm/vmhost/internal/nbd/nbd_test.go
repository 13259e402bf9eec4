package nbd

import (
	"bytes"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
)

const page = 4096

// memoryDisk panics at a range outside itself. Its holes are its pages of zeros.
type memoryDisk struct {
	mu      sync.Mutex
	data    []byte
	flushes int
	failure error         // of writes
	gate    chan struct{} // flushes wait until it is closed; nil: they do not
	room    chan struct{} // the same for writes
}

func (d *memoryDisk) Size() int64 { return int64(len(d.data)) }

func (d *memoryDisk) with(off, n int64, use func([]byte)) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	_ = d.data[off+n-1]
	use(d.data[off : off+n])
	return d.failure
}

func (d *memoryDisk) ReadAt(p []byte, off int64) error {
	return d.with(off, int64(len(p)), func(b []byte) { copy(p, b) })
}

// ReadCached has only odd offsets, so that the tests take both ways.
func (d *memoryDisk) ReadCached(p []byte, off int64) bool {
	return off%2 == 1 && d.ReadAt(p, off) == nil
}

func (d *memoryDisk) WriteWouldWait() bool { return d.room != nil }

func (d *memoryDisk) WriteAt(p []byte, off int64) error {
	if d.room != nil {
		<-d.room
	}
	return d.with(off, int64(len(p)), func(b []byte) { copy(b, p) })
}

func (d *memoryDisk) Zero(off, n int64) error { return d.with(off, n, func(b []byte) { clear(b) }) }

func (d *memoryDisk) Flush() error {
	err := d.with(0, 1, func([]byte) { d.flushes++ })
	if d.gate != nil {
		<-d.gate
	}
	return err
}

func (d *memoryDisk) flushCount() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.flushes
}

func (d *memoryDisk) Extent(off, n int64) (length int64, hole bool, err error) {
	length = min(n, page-off%page)
	err = d.with(off, length, func(b []byte) { hole = bytes.Count(b, []byte{0}) == len(b) })
	return length, hole, err
}

func option(kind uint32, data []byte) []byte {
	return append(be.AppendUint32(be.AppendUint32(be.AppendUint64(nil, optionMagic), kind), uint32(len(data))), data...)
}

func (r request) bytes() []byte {
	b := be.AppendUint16(be.AppendUint16(be.AppendUint32(nil, requestMagic), r.flags), r.command)
	b = be.AppendUint32(be.AppendUint64(be.AppendUint64(b, r.cookie), r.offset), r.length)
	if r.command == cmdWrite {
		b = append(b, bytes.Repeat([]byte{'w'}, int(r.length))...)
	}
	return b
}

var (
	clientFlags     = be.AppendUint32(nil, fixedNewstyle|noZeroes)
	simpleHandshake = slices.Concat(clientFlags, option(optExportName, nil))
)

// client speaks the protocol with simple replies.
type client struct {
	*testing.T
	conn   net.Conn
	served chan error
}

func connect(t *testing.T, disk Disk) client {
	ours, theirs := net.Pipe()
	c := client{t, ours, make(chan error, 1)}
	go func() { c.served <- Serve(theirs, disk) }()
	t.Cleanup(func() { ours.Close() })
	c.receive(18)
	c.send(simpleHandshake)
	c.receive(10)
	return c
}

func (c client) send(b []byte) {
	if _, err := c.conn.Write(b); err != nil {
		c.Fatal(err)
	}
}

func (c client) receive(n int) []byte {
	b := make([]byte, n)
	if _, err := io.ReadFull(c.conn, b); err != nil {
		c.Fatal(err)
	}
	return b
}

func (c client) expect(r request, errno uint32) {
	c.Helper()
	if got, want := c.receive(16), appendSimpleReply(nil, r, errno); !bytes.Equal(got, want) {
		c.Fatalf("the reply to %+v is %x, want %x", r, got, want)
	}
}

func (c client) call(r request, errno uint32) {
	c.Helper()
	c.send(r.bytes())
	c.expect(r, errno)
}

func TestReadsAndWritesGoOnWhileAFlushWaits(t *testing.T) {
	for _, waits := range []request{{command: cmdFlush}, {command: cmdWrite, flags: flagFUA, length: 1}, {command: cmdWriteZeroes, flags: flagFUA, length: 1}} {
		synctest.Test(t, func(t *testing.T) {
			disk := &memoryDisk{data: make([]byte, page), gate: make(chan struct{})}
			c := connect(t, disk)
			c.send(waits.bytes())
			synctest.Wait()
			c.call(request{command: cmdWrite, cookie: 1, offset: 10, length: 2}, 0)
			c.call(request{command: cmdRead, cookie: 2, offset: 9, length: 4}, 0)
			if got := string(c.receive(4)); got != "\x00ww\x00" {
				t.Errorf("read %q", got)
			}
			close(disk.gate)
			c.expect(waits, 0)
		})
	}
}

func TestReadsGoOnWhileAWriteWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &memoryDisk{data: make([]byte, page), room: make(chan struct{})}
		c := connect(t, disk)
		expectContent := func(want string) {
			c.call(request{command: cmdRead, cookie: 2, offset: 9, length: 4}, 0)
			if got := string(c.receive(4)); got != want {
				t.Errorf("read %q, want %q", got, want)
			}
		}
		write := request{command: cmdWrite, flags: flagFUA, cookie: 1, offset: 10, length: 2}
		c.send(write.bytes())
		synctest.Wait()
		expectContent("\x00\x00\x00\x00")
		close(disk.room)
		c.expect(write, 0)
		expectContent("\x00ww\x00")
		if disk.flushCount() != 1 {
			t.Error("the write was not flushed")
		}
	})
}

func TestInvalidRequestsAreRefusedAndTheStreamGoesOn(t *testing.T) {
	const size = 2 * MaxPayload
	disk := &memoryDisk{data: make([]byte, size)}
	c := connect(t, disk)
	for _, r := range []request{
		{command: cmdRead, offset: size, length: 1},
		{command: cmdRead, length: MaxPayload + 1},
		{command: cmdRead},
		{command: cmdWrite, offset: size - 1, length: 2},
		{command: cmdWrite, offset: 1<<64 - 1, length: 2},
		{command: cmdWrite, length: MaxPayload + 1},
		{command: cmdWrite, flags: 1 << 9, length: 1},
		{command: cmdTrim, offset: 1 << 63, length: 1},
		{command: cmdWriteZeroes, length: 1<<32 - 1},
		{command: cmdBlockStatus, length: 1}, // not negotiated
		{command: 99},
	} {
		c.call(r, errInvalid)
	}
	if bytes.Contains(disk.data, []byte{'w'}) {
		t.Error("a refused write changed the disk")
	}
	c.call(request{command: cmdWrite, offset: MaxPayload, length: MaxPayload}, 0)
	c.send(make([]byte, requestBytes))
	if err := <-c.served; !errors.Is(err, ErrProtocol) {
		t.Errorf("after a request without its magic number: %v", err)
	}
}

func TestOnlyALackOfSpaceIsReportedAsSuch(t *testing.T) {
	for failure, errno := range map[error]uint32{syscall.ENOSPC: errNoSpace, syscall.EDQUOT: errNoSpace, syscall.EROFS: errIO} {
		c := connect(t, &memoryDisk{data: make([]byte, page), failure: errors.Join(failure)})
		for _, command := range []uint16{cmdWrite, cmdFlush, cmdTrim, cmdRead} {
			c.call(request{command: command, length: 1}, errno)
		}
	}
}

func TestRequestsInFlightAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &memoryDisk{data: make([]byte, page), gate: make(chan struct{})}
		c := connect(t, disk)
		c.send(bytes.Repeat(request{command: cmdFlush}.bytes(), 1000))
		synctest.Wait()
		if n := disk.flushCount(); n != maxInFlight {
			t.Errorf("%d requests are in flight, want %d", n, maxInFlight)
		}
		close(disk.gate)
		c.conn.Close()
		if err := <-c.served; err != nil {
			t.Errorf("a client that leaves is no error: %v", err)
		}
	})
}

type recordedClient struct{ io.Reader }

func (recordedClient) Write(p []byte) (int, error) { return len(p), nil }
func (recordedClient) Close() error                { return nil }

func FuzzServe(f *testing.F) {
	query := append(be.AppendUint32(be.AppendUint64(nil, 1), uint32(len(allocationContext))), allocationContext...)
	structured := slices.Concat(clientFlags, option(optList, nil), option(optStructuredReply, nil), option(optSetMetaContext, query), option(optGo, make([]byte, 6)))
	for command := range uint16(8) {
		r := request{command: command, offset: page - 3, length: 7}.bytes()
		f.Add(slices.Concat(simpleHandshake, r))
		f.Add(slices.Concat(structured, r))
	}
	f.Fuzz(func(t *testing.T, stream []byte) {
		if err := Serve(recordedClient{bytes.NewReader(stream)}, &memoryDisk{data: make([]byte, 4*page)}); err != nil && !errors.Is(err, ErrProtocol) {
			t.Fatal(err)
		}
	})
}
