package main_test

import (
	"fmt"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/internal/codes"
)

// shipTooBig leaves the app's pack on the first node, which cannot run it.
func (s *situation) shipTooBig() {
	err := s.run(func(f *form) error { f.memory = 20 << 30; return f.shipFiles() })
	s.require(err != nil && s.holder() == nil, "a node without room runs the app")
}

func (s *situation) addBig() *node {
	return s.add(func(c *config.Config) { c.Memory, c.Bootstrap = 32<<30, []string{s.nodes[len(s.nodes)-1].address} })
}

func (s *situation) packWaitsForHost() {
	s.shipTooBig()
	<-time.After(time.Hour) // a node collects a pack that it does not need within 40 minutes
	s.require(s.addBig() == s.awaitAnotherHolder(nil), "the new node does not run the app")
}

func (s *situation) moveLacksPack(laptopHasIt bool) {
	s.shipTooBig()
	s.add(small)
	s.must(s.awaitNodes())
	s.must(s.run(func(*form) error { return nil })) // the laptop learns of the second node
	s.must(s.nodes[0].kill())
	s.addBig()
	s.addBig()
	<-time.After(time.Minute) // until all take the first node for dead
	s.await(func(f *form) error {
		if !f.instance.HasCode(codes.FetchFailed) {
			return fmt.Errorf("no fetch has failed: %s", f.instance.Reason)
		}
		return nil
	})
	if laptopHasIt {
		s.must(s.run((*form).move))
		s.writeAndCheckRows(s.holder())
		return
	}
	s.nodes = s.nodes[1:] // a new kit knows only the first of them
	s.must(s.resetKit(laptop))
	err := s.run((*form).move)
	s.require(err != nil, "the replica has moved without its pack")
	text, hints, _ := client.Explain(err)
	s.require(strings.Contains(text, "cannot move without its pack") && strings.Contains(fmt.Sprint(hints), "send it from the machine"), "the move ends with: %s %s, after %s", text, hints, s.said)
	s.must(s.run(func(f *form) error {
		s.require(len(f.instance.Moves) == 0, "the refused move is ordered: %+v", f.instance.Moves)
		return nil
	}))
}
