package mcpserver

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"sync"

	"github.com/modelcontextprotocol/go-sdk/jsonrpc"
	"github.com/modelcontextprotocol/go-sdk/mcp"
)

// NewTransport returns a transport with one message a line, which closes neither stream. It answers a line that is no
// message with an error. The SDK alone would end the session, and with it all calls that still run.
func NewTransport(in io.Reader, out io.Writer) mcp.Transport {
	s := &messageLines{lines: bufio.NewScanner(in), out: out}
	s.lines.Buffer(nil, mcp.DefaultMaxLineLength)
	return &mcp.IOTransport{Reader: s, Writer: s}
}

type messageLines struct {
	lines  *bufio.Scanner
	unread []byte

	writeMu sync.Mutex // the SDK writes each message at once
	out     io.Writer
}

const (
	notJSON    = `{"jsonrpc":"2.0","id":null,"error":{"code":-32700,"message":"this line is not JSON; send one message a line"}}` + "\n"
	notMessage = `{"jsonrpc":"2.0","id":null,"error":{"code":-32600,"message":"this line is no message of JSON-RPC 2.0"}}` + "\n"
)

func (s *messageLines) Read(b []byte) (int, error) {
	for len(s.unread) == 0 {
		if !s.lines.Scan() {
			return 0, cmp.Or(s.lines.Err(), io.EOF)
		}
		line := bytes.TrimSpace(bytes.TrimPrefix(s.lines.Bytes(), []byte("\ufeff")))
		if len(line) == 0 {
			continue
		}
		if refusal := checkLine(line); refusal == "" {
			s.unread = append(bytes.Clone(line), '\n')
		} else if _, err := s.Write([]byte(refusal)); err != nil {
			return 0, err
		}
	}
	n := copy(b, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

// checkLine returns the answer to a line that is neither a message nor a batch of messages, or else "".
func checkLine(line []byte) string {
	if !json.Valid(line) {
		return notJSON
	}
	var batch []json.RawMessage
	if json.Unmarshal(line, &batch) != nil || len(batch) == 0 {
		batch = []json.RawMessage{line}
	}
	for _, message := range batch {
		if _, err := jsonrpc.DecodeMessage(message); err != nil {
			return notMessage
		}
	}
	return ""
}

func (s *messageLines) Write(b []byte) (int, error) {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	return s.out.Write(b)
}

func (s *messageLines) Close() error { return nil }
