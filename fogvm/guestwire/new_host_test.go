package guestwire

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"time"
)

// movingGuest is an echoGuest whose commands do not end until the test lets them.
type movingGuest struct {
	echoGuest
	running chan context.Context // of each command
	release chan struct{}
	stored  int64
}

func (g *movingGuest) ChangeHost() bool { return true }

func (g *movingGuest) SkipStoredOutput(stored int64) { g.stored = stored }

func (g *movingGuest) ServeLogs(_ context.Context, w io.Writer) { fmt.Fprint(w, "after ", g.stored) }

func (g *movingGuest) ServeExec(ctx context.Context, _ ExecRequest, _ net.Conn) {
	g.running <- ctx
	<-g.release
}

// leave ends a host's session without a word to the agent, as a live move does.
func leave(t *testing.T, host *Channel, c *Conn) {
	t.Helper()
	check(t, errors.Join(c.Close(), host.conn.SetDeadline(time.Time{})))
}

func TestAgentAcceptsAnotherHostInTheMiddleOfAFrame(t *testing.T) {
	hostEnd, port := net.Pipe()
	g := &movingGuest{echoGuest{told: make(chan struct{}, 1)}, make(chan context.Context), make(chan struct{}), 0}
	statuses, served := make(chan Status, 1), make(chan error, 1)
	go func() { served <- ServeHosts(t.Context(), port, Info{HostMark: HostMarkOf(testMark)}, statuses, g) }()
	host := NewChannel(hostEnd)
	c, err := host.Connect(t.Context())
	check(t, err)
	if c.Info().Configured {
		t.Error("the agent tells its first host that it is configured")
	}
	frame := "\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x01\x00" + "the first of 256 bytes"
	for cut := range len(frame) + 1 {
		_, err = c.Exec(ExecRequest{Argv: []string{"sleep"}})
		check(t, err)
		command := <-g.running
		leave(t, host, c)
		statuses <- Status{Reason: "for the old host"}
		_, err = io.ReadFull(hostEnd, make([]byte, cut%muxHeader+1))
		check(t, err)
		_, err = io.WriteString(hostEnd, frame[:cut])
		check(t, err)

		host = NewChannel(hostEnd)
		check(t, host.TakeOver(c.Info().Marks()))
		c, err = host.Connect(t.Context())
		check(t, err)
		if !c.Info().Configured || command.Err() == nil {
			t.Fatalf("after %d bytes: the hello is %+v, and the old host's command has the state %v", cut, c.Info(), command.Err())
		}
		check(t, c.SetTime(time.Now()))
		<-g.told
	}
	close(g.release)
	leave(t, host, c)
	check(t, hostEnd.Close())
	if err := <-served; err == nil {
		t.Error("without any host, the agent ended without an error")
	}
}

func TestAgentAcceptsAHostMarkThatArrivesInPieces(t *testing.T) {
	hostEnd, port := net.Pipe()
	go ServeHosts(t.Context(), port, Info{HostMark: hex.EncodeToString(testMark)}, nil, &movingGuest{})
	host := NewChannel(hostEnd)
	c, err := host.Connect(t.Context())
	check(t, err)
	leave(t, host, c)
	for piece := range slices.Chunk(testMark, 20) { // the first is not a valid frame
		_, err = hostEnd.Write(piece)
		check(t, err)
	}
	check(t, (&markFinder{mark: testMark}).skipPastMark(hostEnd))
	c, err = Connect(t.Context(), hostEnd)
	check(t, err)
	check(t, c.Close())
}

func TestNewHostAcceptsTheSuccessorOfAnAgentThatDiedInTheMove(t *testing.T) {
	hostEnd, port := net.Pipe()
	defer hostEnd.Close()
	rejoined := make(chan error, 1)
	go func() {
		_, err := io.ReadFull(port, make([]byte, markSize)) // lost with the agent
		rejoined <- errors.Join(err, ExchangeMarks(port, testMark))
	}()
	host := NewChannel(hostEnd)
	check(t, host.TakeOver(Marks{hex.EncodeToString(testMark), HostMarkOf(testMark)}))
	check(t, <-rejoined)
	_, kill := connectAgent(t, host, port, Info{})
	kill()
}

func TestAgentLearnsHowMuchOutputTheFormerHostHasStored(t *testing.T) {
	hostEnd, port := net.Pipe()
	go ServeHosts(t.Context(), port, Info{HostMark: HostMarkOf(testMark)}, nil, &movingGuest{})
	c, err := NewChannel(hostEnd).Connect(t.Context())
	check(t, err)
	defer c.Close()
	logs, err := c.LogsAfter(42)
	check(t, err)
	if got, err := io.ReadAll(logs); err != nil || string(got) != "after 42" {
		t.Errorf("the logs are %q, %v", got, err)
	}
}

func TestAnAgentWithoutAHostMarkAcceptsNoOtherHost(t *testing.T) {
	marks := Info{Mark: hex.EncodeToString(testMark)}.Marks()
	if marks.IsValid() || NewChannel(nil).TakeOver(marks) == nil {
		t.Errorf("%+v counts as an agent that can move", marks)
	}
}
