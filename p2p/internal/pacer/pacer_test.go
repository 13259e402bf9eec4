package pacer

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// uplink has one queue without a limit, like a socket and a router together.
type uplink struct {
	trip time.Duration

	mu      sync.Mutex
	speed   float64 // bytes per second
	emptyAt time.Time
	sent    int
	longest time.Duration // wait in the queue
}

func (u *uplink) Write(p []byte) (int, error) {
	u.enqueue(len(p))
	return len(p), nil
}

func (u *uplink) enqueue(n int) (wait time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	wait = max(time.Until(u.emptyAt), 0) + time.Duration(float64(n)/u.speed*1e9)
	u.emptyAt, u.sent, u.longest = time.Now().Add(wait), u.sent+n, max(u.longest, wait)
	return wait
}

func (u *uplink) openEchoes(context.Context) (net.Conn, error) {
	near, far := net.Pipe()
	go func() {
		for {
			if _, err := far.Read([]byte{0}); err != nil {
				return
			}
			time.AfterFunc(u.enqueue(1)+u.trip, func() { far.Write([]byte{0}) })
		}
	}()
	return near, nil
}

// measure sets the speed, and returns the used share and the longest wait once the pacers have adapted.
func (u *uplink) measure(speed float64) (share float64, longest time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, phase := range []time.Duration{8 * time.Second, 20 * time.Second} {
		u.speed, u.sent, u.longest = speed, 0, 0
		u.mu.Unlock()
		time.Sleep(phase)
		u.mu.Lock()
	}
	return float64(u.sent) / speed / 20, u.longest
}

func TestBulkDataFillsAnUplinkButNotItsQueue(t *testing.T) {
	// The longest wait depends on the order of the writers: about 45 ms, and seldom 80. One write of each takes 630 ms.
	const limit = 120 * time.Millisecond
	for _, trip := range []time.Duration{0, 20 * time.Millisecond, 150 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			u := &uplink{trip: trip, speed: 2.5e6}
			defer time.Sleep(time.Second) // for the writers to end
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			for range 2 { // standbys
				p := New(u.openEchoes)
				context.AfterFunc(ctx, p.Close)
				for range 3 { // volumes
					go func() {
						for data := make([]byte, 256<<10); ctx.Err() == nil; time.Sleep(time.Microsecond) {
							p.Write(ctx, u, data)
						}
					}()
				}
			}
			for _, mbit := range []float64{20, 1000, 100} {
				share, longest := u.measure(mbit * 1e6 / 8)
				t.Logf("round trip %v, %v Mbit/s: %.2f is used, and data waits up to %v", trip, mbit, share, longest)
				if share < 0.85 || longest > limit+trip {
					t.Fail()
				}
			}
		})
	}
}

func TestDataFlowsWithoutProperEchoes(t *testing.T) {
	for name, c := range map[string]struct {
		serve func(net.Conn)
		wait  time.Duration
	}{
		"no protocol":     {nil, 0},
		"no echoes":       {func(c net.Conn) { io.Copy(io.Discard, c) }, longestWait},
		"too many echoes": {func(c net.Conn) { c.Write(make([]byte, 1000)) }, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := New(func(context.Context) (net.Conn, error) {
				if c.serve == nil {
					return nil, errors.New("unknown protocol")
				}
				near, far := net.Pipe()
				go c.serve(far)
				return near, nil
			})
			defer p.Close()
			began := time.Now()
			if n, err := p.Write(t.Context(), io.Discard, make([]byte, 8<<20)); n != 8<<20 || err != nil || time.Since(began) != c.wait {
				t.Errorf("%s: %d bytes after %v, %v", name, n, time.Since(began), err)
			}
		})
	}
}
