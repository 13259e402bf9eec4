package guestwire

import (
	"bufio"
	"encoding/binary"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

func TestATemplateWithAWrongClockIsRefused(t *testing.T) {
	for _, c := range []struct {
		rate    float64
		answers time.Duration
		refused bool
	}{{1, time.Millisecond, false}, {1, 3 * time.Second, false}, {25, time.Second, true}, {1.03, time.Millisecond, true}, {0.9, time.Millisecond, true}} {
		synctest.Test(t, func(t *testing.T) {
			host, port := net.Pipe()
			defer host.Close()
			go func() {
				for boot, lines := time.Now(), bufio.NewScanner(port); lines.Scan(); {
					time.Sleep(c.answers)
					uptime := binary.BigEndian.AppendUint64(nil, uint64(float64(time.Since(boot))*c.rate))
					if _, err := port.Write(append(uptime, TemplateReadyLine+"\n"...)); err != nil {
						t.Error(err)
					}
				}
			}()
			if err := (Template{host}).CheckClock(); (err != nil) != c.refused {
				t.Errorf("%+v: %v", c, err)
			}
		})
	}
}
