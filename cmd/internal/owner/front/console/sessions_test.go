package console

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestALinkWorksOnceAndOnlyWithinItsLifetime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSessions(0)
		early, late := s.newCode(), s.newCode()
		time.Sleep(LinkLifetime)
		if _, ok := s.spendCode(early); !ok {
			t.Error("a link fails within its lifetime")
		}
		if _, ok := s.spendCode(early); ok {
			t.Error("a link works twice")
		}
		time.Sleep(time.Second)
		if _, ok := s.spendCode(late); ok {
			t.Error("a link works after its lifetime")
		}
	})
}

func TestOnlyTheUsersInputKeepsASessionOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSessions(time.Hour)
		token, _ := s.spendCode(s.newCode())
		time.Sleep(59 * time.Minute)
		session := s.find(token)
		s.markActive(session)
		time.Sleep(59 * time.Minute)
		if s.find(token) == nil {
			t.Fatal("the session is locked 59 minutes after the last input")
		}
		time.Sleep(2 * time.Minute)
		if session.open.Err() == nil || s.find(token) != nil {
			t.Error("the session is open 61 minutes after the last input")
		}
	})
}

func TestASessionWithoutALimitStaysOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSessions(0)
		token, _ := s.spendCode(s.newCode())
		time.Sleep(1000 * time.Hour)
		if s.find(token) == nil {
			t.Error("the session is locked")
		}
	})
}
