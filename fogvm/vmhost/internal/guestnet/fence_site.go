package guestnet

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/textproto"
	"strings"

	"github.com/formthefog/formation/internal/tlshello"
)

const (
	httpPort  = 80
	httpsPort = 443
	// maxGreeting is how much a client may send before it has named its site.
	maxGreeting = 16 << 10
)

// readSiteName returns the name in a client's TLS hello or first HTTP request, or "", and all bytes that it has read.
func readSiteName(c io.Reader) (name string, read []byte) {
	var seen bytes.Buffer
	r := bufio.NewReaderSize(io.TeeReader(io.LimitReader(c, maxGreeting), &seen), 512)
	const tlsHandshake = 22
	if first, err := r.Peek(1); err == nil && first[0] == tlsHandshake {
		name, _, _ = tlshello.Read(r) // a broken hello has no name
	} else if err == nil {
		name = readHost(textproto.NewReader(r))
	}
	return name, seen.Bytes()
}

// readHost returns "" for a request that names a site twice, because a server might take the other one.
func readHost(r *textproto.Reader) string {
	line, err := r.ReadLine()
	if words := strings.Split(line, " "); err != nil || len(words) != 3 || !strings.HasPrefix(words[1], "/") {
		return ""
	}
	header, err := r.ReadMIMEHeader()
	if err != nil || len(header["Host"]) != 1 {
		return ""
	}
	return strings.TrimSuffix(header.Get("Host"), ":80")
}

// passGreeting sends the start of a connection on, if that names a listed site.
func (f *Fence) passGreeting(c *fencedFlow, inside, outside net.Conn) bool {
	name, read := readSiteName(inside)
	if len(read) == 0 || !f.allowsSite(c, name) {
		return false
	}
	_, err := outside.Write(read)
	return err == nil
}
