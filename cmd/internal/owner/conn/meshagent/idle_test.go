package meshagent

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// A mesh agent exits when it is idle, even after it has been used.
func TestIdleAgentEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		s := &server{stop: stop, connsChanged: make(chan struct{}, 1)}
		go s.stopWhenIdle(ctx, time.Hour)
		begun := time.Now()
		if !s.tryAddConn() {
			t.Fatal("the first connection was refused")
		}
		time.Sleep(3 * time.Hour)
		synctest.Wait()
		if ctx.Err() != nil {
			t.Fatalf("the agent stopped while a connection was open")
		}
		s.removeConn()
		<-ctx.Done()
		if took := time.Since(begun); took != 4*time.Hour {
			t.Errorf("the agent stopped after %s, want 4h: an hour after the last connection closed", took)
		}
	})
}
