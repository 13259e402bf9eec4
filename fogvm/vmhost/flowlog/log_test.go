package flowlog

import (
	"fmt"
	"hash/crc32"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// rig is a log in virtual time that began an hour ago.
type rig struct {
	*testing.T
	*Log
}

func withLog(t *testing.T, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t, Log: &Log{dir: t.TempDir()}}
		r.reopen()
		r.pass(time.Hour)
		test(r)
	})
}

// reopen is a new formd after a crash.
func (r *rig) reopen() {
	var err error
	if r.Log, err = Open(r.dir, slog.New(slog.DiscardHandler)); err != nil {
		r.Fatal(err)
	}
}

// pass lets virtual time pass, and saves.
func (r *rig) pass(d time.Duration) {
	<-time.After(d)
	if err := r.Save(); err != nil {
		r.Fatal(err)
	}
}

func (r *rig) attach(name string) *Source {
	return r.Attach("run of "+name, Guest{VM: name + "-0", Name: name, Owner: strings.Repeat("k", 52)}, time.Now())
}

func flowNow(from, to string) Flow {
	return Flow{From: netip.MustParseAddrPort(from), To: netip.MustParseAddrPort(to), Start: time.Now(), Seen: time.Now()}
}

// who describes the answer for "IP:PORT". Port 0 is any port, and the address 0.0.0.0 is none.
func (r *rig) who(address string, at time.Time) string {
	target := netip.MustParseAddrPort(address)
	q := Query{Port: target.Port(), At: at, Within: 5 * time.Minute}
	if !target.Addr().IsUnspecified() {
		q.Address = target.Addr()
	}
	found, err := r.Find(r.Context(), q)
	if err != nil {
		r.Fatal(err)
	}
	var words []string
	for _, m := range found.Matches {
		if m.Certain {
			words = append(words, fmt.Sprint(m.Guest.Name, " ", m.Role, " ", m.Count))
		} else {
			words = append(words, fmt.Sprint("maybe ", m.Guest.Name, " ", m.Role))
		}
	}
	for _, g := range found.Gaps {
		words = append(words, strings.TrimSpace(fmt.Sprint("gap ", g.Cause, " ", g.Guest.Name)))
	}
	return strings.Join(words, "; ")
}

func (r *rig) want(address string, at time.Time, want string) {
	r.Helper()
	if got := r.who(address, at); got != want {
		r.Errorf("%s, %v ago: got %q, want %q", address, time.Since(at), got, want)
	}
}

func TestReportFindsItsGuestByEitherEnd(t *testing.T) {
	withLog(t, func(r *rig) {
		at, web, home := time.Now(), r.attach("web"), r.attach("home")
		web.Add([]Flow{flowNow("203.0.113.5:40000", "192.0.2.7:22"), flowNow("203.0.113.5:40001", "192.0.2.7:80")}, 1)
		home.Add([]Flow{flowNow("192.168.1.5:40001", "192.0.2.8:22"), flowNow("192.168.1.5:40002", "192.0.2.8:22")}, 1)
		web.Detach(true)
		home.Detach(true)
		for range 2 { // in memory, then on disk
			for address, want := range map[string]string{
				"192.0.2.7:22": "web destination 1", "192.0.2.7:0": "web destination 2", "192.0.2.7:23": "",
				"203.0.113.5:40001": "web source 1", "0.0.0.0:40001": "home source 1; web source 1",
				"198.51.100.1:40002": "home source-port 1", "198.51.100.1:40000": "", "192.168.1.6:40002": "",
			} {
				r.want(address, at, want)
			}
			r.want("192.0.2.7:22", at.Add(-4*time.Minute), "web destination 1")
			r.want("192.0.2.7:22", at.Add(4*time.Minute), "web destination 1")
			r.want("192.0.2.7:22", at.Add(10*time.Minute), "")
			r.pass(time.Minute)
			r.reopen()
		}
	})
}

func TestRefusedAttemptMatchesOnlyByItsDestination(t *testing.T) {
	withLog(t, func(r *rig) {
		at, mail := time.Now(), r.attach("mail")
		mail.Add([]Flow{flowNow(NoSource.String(), "192.0.2.7:25")}, 1)
		mail.Detach(true)
		for range 2 { // in memory, then on disk
			for address, want := range map[string]string{"192.0.2.7:25": "mail destination 1", "192.0.2.7:0": "mail destination 1", "198.51.100.1:0": "", "0.0.0.0:0": ""} {
				r.want(address, at, want)
			}
			r.pass(time.Minute)
			r.reopen()
		}
	})
}

func TestLongFlowMatchesAtAnyTimeAndCountsOnce(t *testing.T) {
	withLog(t, func(r *rig) {
		s, f := r.attach("web"), flowNow("203.0.113.5:40000", "192.0.2.7:22")
		for range 12 {
			f.Seen = time.Now()
			s.Add([]Flow{f}, 0)
			s.CaughtUp()
			r.pass(Repeat)
		}
		s.Detach(true)
		r.want("192.0.2.7:22", f.Start.Add(32*time.Minute), "web destination 1")
	})
}

func TestEntriesStayForTwoWeeks(t *testing.T) {
	withLog(t, func(r *rig) {
		at, s := time.Now(), r.attach("web")
		s.Add([]Flow{flowNow("203.0.113.5:40000", "192.0.2.7:22")}, 0)
		s.Detach(true)
		r.pass(time.Minute)
		r.want("192.0.2.7:22", at.Add(-2*time.Hour), "gap not-kept")
		r.pass(Retention - 10*time.Minute)
		r.want("192.0.2.7:22", at, "web destination 1")
		r.pass(24 * time.Hour)
		r.want("192.0.2.7:22", at, "gap not-kept")
		if days, err := r.days(); err != nil || len(days) != 0 {
			r.Errorf("files remain for %v: %v", days, err)
		}
	})
}

func TestFloodHidesNothingAndStaysInTheBudget(t *testing.T) {
	testtier.NeedSlow(t)
	withLog(t, func(r *rig) {
		const minutes, perMinute = 12, 18_000
		start, flood, busy, quiet := time.Now(), r.attach("flood"), r.attach("busy"), r.attach("quiet")
		for minute := range minutes {
			flows := make([]Flow, perMinute)
			for i := range flows {
				flows[i] = Flow{From: netip.AddrPortFrom(netip.MustParseAddr("203.0.113.5"), uint16(32768+i)), Start: time.Now(), Seen: time.Now(),
					To: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, byte(minute), byte(i >> 8), byte(i)}), 22)}
			}
			flood.Add(flows, 0)
			for i := range flows {
				flows[i].To = netip.MustParseAddrPort("198.51.100.9:443")
			}
			busy.Add(flows[:1000], 0)
			quiet.Add([]Flow{flowNow("203.0.113.5:61000", fmt.Sprint("192.0.2.7:", 1000+minute))}, 0)
			r.pass(time.Minute)
		}
		for _, s := range []*Source{flood, busy, quiet} {
			s.Detach(true)
		}
		for minute := range minutes {
			at := start.Add(time.Duration(minute) * time.Minute)
			if got := r.who(fmt.Sprint("192.0.2.7:", 1000+minute), at); !strings.HasPrefix(got, "quiet destination 1") || strings.Contains(got, "busy") {
				r.Errorf("the quiet guest's flow of minute %d: %q", minute, got)
			}
			for _, address := range []string{fmt.Sprintf("10.%d.33.44:22", minute), fmt.Sprintf("10.%d.0.0:0", minute), "203.0.113.5:50000"} {
				if got := r.who(address, at); !strings.Contains(got, "maybe flood") {
					r.Errorf("the flood's %s: %q", address, got)
				}
			}
		}
		info, err := os.Stat(filepath.Join(r.dir, start.UTC().Format(dayLayout)))
		if limit := int64(maxCredit + minutes*bytesPerMinute); err != nil || info.Size() > limit || r.credit > maxCredit/2 {
			r.Errorf("%d bytes with a credit of %d left, want the budget of %d to bind: %v", info.Size(), r.credit, limit, err)
		}
	})
}

// Version bac285a6 stored such a run for a shim that reported no flows.
func TestAStoredRunWithoutFlowsIsAGap(t *testing.T) {
	withLog(t, func(r *rig) {
		start := time.Now()
		r.attach("old")
		path := filepath.Join(r.dir, stateFile)
		text, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(path, []byte(strings.Replace(string(text), `"saved":`, `"older":true,"saved":`, 1)), 0o600)
		}
		if err != nil {
			r.Fatal(err)
		}
		<-time.After(time.Hour)
		for range 3 { // from the state, and then from the day's file
			r.reopen()
			r.want("192.0.2.7:22", start.Add(30*time.Minute), "gap older-shim old")
			r.pass(returnTime + time.Minute)
		}
	})
}

func TestGapsNameTheirGuest(t *testing.T) {
	withLog(t, func(r *rig) {
		const address = "192.0.2.7:22"
		start := time.Now()
		killed, returns, ended := r.attach("killed"), r.attach("returns"), r.attach("ended")
		r.pass(20 * time.Minute)
		for _, s := range []*Source{killed, returns, ended} {
			s.CaughtUp()
		}
		ended.AddOverflow(start, start.Add(time.Minute))
		ended.Detach(true)
		r.pass(time.Minute)
		r.want(address, start, "gap overflow ended")

		<-time.After(30 * time.Minute)
		r.reopen()
		r.attach("returns").Detach(true)
		for range 2 { // while the runs may return, and afterwards
			r.want(address, start.Add(40*time.Minute), "gap interrupted killed")
			r.want(address, start.Add(10*time.Minute), "")
			r.pass(returnTime + time.Minute)
		}
		r.reopen()
		if len(r.state.Runs) != 0 {
			r.Errorf("runs remain: %v", r.state.Runs)
		}
	})
}

func TestFailedSaveConfirmsAndLosesNothing(t *testing.T) {
	withLog(t, func(r *rig) {
		at, s := time.Now(), r.attach("web")
		s.Add([]Flow{flowNow("203.0.113.5:40000", "192.0.2.7:22")}, 7)
		obstacle := filepath.Join(r.dir, at.UTC().Format(dayLayout))
		if err := os.Mkdir(obstacle, 0o700); err != nil {
			r.Fatal(err)
		}
		if err := r.Save(); err == nil || s.SavedMark() != 0 {
			r.Errorf("the save returned %v, and confirmed %d", err, s.SavedMark())
		}
		if err := os.Remove(obstacle); err != nil {
			r.Fatal(err)
		}
		s.Detach(true)
		r.pass(time.Minute)
		if s.SavedMark() != 7 {
			r.Errorf("the mark is %d", s.SavedMark())
		}
		r.reopen()
		r.want("192.0.2.7:22", at, "web destination 1")
	})
}

func TestDamageCostsOneRecordAndIsReported(t *testing.T) {
	withLog(t, func(r *rig) {
		start, s := time.Now(), r.attach("web")
		path := filepath.Join(r.dir, start.UTC().Format(dayLayout))
		for i := range 4 {
			s.Add([]Flow{flowNow("203.0.113.5:40000", "192.0.2.7:22")}, 0)
			r.pass(time.Hour)
			if info, err := os.Stat(path); err != nil || i == 1 && os.Truncate(path, info.Size()-9) != nil {
				r.Fatal("cannot tear the last line")
			}
		}
		s.Detach(true)
		r.want("192.0.2.7:22", start.Add(time.Hour), "gap damaged")
		r.want("192.0.2.7:22", start.Add(3*time.Hour), "web destination 1")
	})
}

func FuzzRecord(f *testing.F) {
	var r record
	r.add(flowNow("203.0.113.5:40000", "192.0.2.7:22"))
	for _, seed := range []record{r, r.shrunk(200), gapRecord(Gap{Cause: Overflow})} {
		line := seed.line()
		f.Add(line[9 : len(line)-1])
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		s := &search{Address: netip.MustParseAddr("192.0.2.7"), Port: 22, to: 1 << 32, matches: map[matchKey]*match{}}
		if r, err := parseRecord(fmt.Appendf(nil, "%08x %s", crc32.ChecksumIEEE(body), body), s.overlaps); err == nil {
			s.searchRecord(r)
			s.result()
		}
	})
}

func TestFlowsWithIPv6AreFoundToo(t *testing.T) {
	withLog(t, func(r *rig) {
		quiet, flood, at := r.attach("quiet"), r.attach("flood"), time.Now()
		quiet.Add([]Flow{flowNow("[2001:db8::5]:4000", "[2001:db8:1::1]:22"), flowNow("0.0.0.0:0", "[2001:db8:1::2]:25")}, 1)
		flood.Add(slices.Repeat([]Flow{flowNow("[2001:db8::5]:4001", "[2001:db8:1::3]:22")}, maxExact), 1)
		r.pass(time.Minute)
		r.want("[2001:db8::5]:4000", at, "quiet source 1")
		r.want("[2001:db8:1::2]:25", at, "quiet destination 1")
		r.want("[2001:db8:1::3]:0", at, "maybe flood destination")
	})
}
