package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
)

const nbdRead, nbdWrite, nbdFlush = 0, 1, 3

// nbdClient takes QEMU's place on the one connection that a shim offers. fio would need several. It is safe for
// concurrent use.
type nbdClient struct {
	conn    net.Conn
	waiting sync.Map // nbdCall by cookie
	ended   chan struct{}
	err     error // once ended is closed

	sending sync.Mutex
	cookie  uint64
}

type nbdCall struct {
	into  []byte
	errno chan uint32
}

func openNBD(conn net.Conn) (*nbdClient, error) {
	// The flags ask for the short answer, and the option selects the export without a name.
	if _, err := io.WriteString(conn, "\x00\x00\x00\x03IHAVEOPT\x00\x00\x00\x01\x00\x00\x00\x00"); err != nil {
		return nil, err
	}
	const greeting, export = 18, 10
	if _, err := io.CopyN(io.Discard, conn, greeting+export); err != nil {
		return nil, err
	}
	c := &nbdClient{conn: conn, ended: make(chan struct{})}
	go func() {
		defer close(c.ended)
		for c.err == nil {
			c.err = c.readReply()
		}
	}()
	return c, nil
}

func (c *nbdClient) readReply() (err error) {
	var reply struct {
		Magic, Errno uint32
		Cookie       uint64
	}
	if err := binary.Read(c.conn, binary.BigEndian, &reply); err != nil {
		return err
	}
	found, ok := c.waiting.LoadAndDelete(reply.Cookie)
	if !ok {
		return errors.New("NBD: a reply to no request")
	}
	call := found.(nbdCall)
	if reply.Errno == 0 {
		_, err = io.ReadFull(c.conn, call.into)
	}
	call.errno <- reply.Errno
	return err
}

func (c *nbdClient) do(command uint32, data []byte, offset int64) error {
	call, be, length := nbdCall{errno: make(chan uint32, 1)}, binary.BigEndian, uint32(len(data))
	if command == nbdRead {
		call.into, data = data, nil
	}
	c.sending.Lock()
	c.cookie++
	c.waiting.Store(c.cookie, call)
	head := be.AppendUint64(be.AppendUint32([]byte{0x25, 0x60, 0x95, 0x13}, command), c.cookie)
	_, err := (&net.Buffers{be.AppendUint32(be.AppendUint64(head, uint64(offset)), length), data}).WriteTo(c.conn)
	c.sending.Unlock()
	if err != nil {
		return err
	}
	select {
	case <-c.ended:
		return c.err
	case errno := <-call.errno:
		if errno != 0 {
			return fmt.Errorf("NBD: error %d", errno)
		}
		return nil
	}
}
