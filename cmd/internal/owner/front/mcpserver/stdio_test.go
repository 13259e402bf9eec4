package mcpserver

import (
	"bufio"
	"io"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
)

func TestALineThatIsNoMessageDoesNotEndTheSession(t *testing.T) {
	var cfg client.Config
	cfg.Route.Socket = t.TempDir() + "/none"
	swarm := client.NewRedialer(cfg)
	defer swarm.Close()
	stdin, requests := io.Pipe()
	answers, stdout := io.Pipe()
	ended := make(chan error)
	go func() { ended <- New(Config{Swarm: swarm}).Run(t.Context(), NewTransport(stdin, stdout)) }()
	lines := bufio.NewScanner(answers)
	for _, c := range [][2]string{
		{`{"jsonrpc": "2.0", "id": 1, "meth`, "-32700"}, {"\r\n[]", "-32600"}, {`{"id": 1}`, "-32600"},
		{"\ufeff" + `{"jsonrpc": "2.0", "id": 7, "method": "ping"}` + "\r", `"id":7,"result"`},
	} {
		_, err := io.WriteString(requests, c[0]+"\n")
		must(t, err)
		if !lines.Scan() || !strings.Contains(lines.Text(), c[1]) {
			t.Fatalf("%q is answered with %q", c[0], lines.Text())
		}
	}
	must(t, requests.Close())
	must(t, <-ended)
}
