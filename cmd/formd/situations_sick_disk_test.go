package main_test

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"
)

// In these situations, a node cannot write to its disk.

func (s *situation) holderGetsSick(fault syscall.Errno, cause string) {
	s.useUsualDelays()
	holder := s.shipAndAwaitStandbys(2)
	holder.diskFault.Store(int64(fault))
	began := time.Now()
	successor := s.awaitAnotherHolder(holder)
	s.require(time.Since(began) < servedWithin, "the takeover took %v", time.Since(began))
	s.awaitAttention("web lacks a copy", "cannot write to its disk, which is "+cause)
	s.writeAndCheckRows(successor)

	holder.diskFault.Store(0)
	s.awaitStandbys(2)
	s.awaitAttention()
	s.require(s.holder() == successor, "the replica has moved again")
}

func (s *situation) standbyFillsUp() {
	holder := s.shipAndAwaitStandbys(2)
	sick := s.nodes[(slices.Index(s.nodes, holder)+1)%3]
	sick.diskFault.Store(int64(syscall.ENOSPC))
	s.awaitAttention("the copy on "+sick.cfg.Name+" is lost: its node cannot write to its disk, which is full", sick.cfg.Name+" cannot write")
	s.writeAndCheckRows(holder)
	sick.diskFault.Store(0)
	s.awaitAttention()
}

func (s *situation) firstOfTwoFillsUp() {
	first, second := s.startTwoServers()
	first.diskFault.Store(int64(syscall.ENOSPC))
	s.awaitAttention("web needs a takeover by its owner", "n1 cannot write to its disk, which is full")
	err := s.run((*form).move)
	s.require(strings.Contains(fmt.Sprint(err), "n1 cannot write to its disk, which is full"), "the move ends with: %v", err)
	s.takeOver()
	s.require(s.awaitAnotherHolder(first) == second, "the second server does not run the app")
	s.writeAndCheckRows(second)
}
