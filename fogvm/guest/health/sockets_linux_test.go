package health

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestReachable(t *testing.T) {
	at := func(addresses ...string) (out []Listener) {
		for i, a := range addresses {
			out = append(out, Listener{netip.MustParseAddrPort(a), uint64(i)})
		}
		return out
	}
	everything, nothing := func(uint64) bool { return true }, func(uint64) bool { return false }
	for _, tc := range []struct {
		name string
		all  []Listener
		mine func(uint64) bool
		want string
	}{
		{"on all addresses", at("0.0.0.0:8080"), everything, ""},
		{"on the IPv6 wildcard, which includes IPv4", at("[::]:8080"), everything, ""},
		{"on the guest's own address", at("192.168.127.2:8080"), everything, ""},
		{"on loopback too", at("127.0.0.1:8080", "[::]:8080"), everything, ""},
		{"on loopback only", at("127.0.0.1:8080"), everything, "port 8080 is open on 127.0.0.1 only, so it is unreachable from outside the VM; make the app listen on 0.0.0.0"},
		{"on IPv6's loopback", at("[::1]:8080"), everything, "port 8080 is open on ::1 only"},
		{"on the hostname's loopback address", at("127.0.1.1:8080"), everything, "port 8080 is open on 127.0.1.1 only"},
		{"nowhere", nil, everything, "tcp port 8080 does not accept connections"},
		{"on another port", at("0.0.0.0:3000", "[::]:3000", "127.0.0.1:9"), everything, "nothing listens on port 8080, but the app listens on 3000; EXPOSE that"},
		{"another program on another port", at("0.0.0.0:22"), nothing, "tcp port 8080 does not accept connections"},
	} {
		err := CheckReachable(8080, tc.all, tc.mine)
		if (err == nil) != (tc.want == "") || err != nil && !strings.HasPrefix(err.Error(), tc.want) {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}

// The kernel's table, as it is written on a little-endian machine.
func TestReadListeners(t *testing.T) {
	table := `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1 0000000000000000 100 0 0 10 0
   1: 0100007F:1F90 0100007F:D431 01 00000000:00000000 00:00000000 00000000     0        0 4712 1 0000000000000000 100 0 0 10 0
   2: 0000000000000000FFFF00000100007F:0050 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4713 1 0 100 0 0 10 0
   3: 00000000000000000000000001000000:0016 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4714 1 0 100 0 0 10 0
`
	got, err := ReadListeners(strings.NewReader(table))
	want := []Listener{
		{netip.MustParseAddrPort("127.0.0.1:8080"), 4711}, {netip.MustParseAddrPort("127.0.0.1:80"), 4713}, {netip.MustParseAddrPort("[::1]:22"), 4714},
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, %v", got, err)
	}
	for _, address := range []string{"", "zz:50", "0100007F", "0100007F:99999", "01:50", "010000:50"} {
		if got, err := parseSocketAddress(address); err == nil {
			t.Errorf("%q is %v", address, got)
		}
	}
}

func FuzzListeners(f *testing.F) {
	f.Add("0: 0100007F:1F90 0:0 0A 0:0 0:0 0 0 0 4711 1\n")
	f.Fuzz(func(t *testing.T, table string) {
		got, err := ReadListeners(strings.NewReader(table))
		for _, l := range got {
			if err == nil && !l.At.IsValid() {
				t.Errorf("%v of %q", l, table)
			}
		}
	})
}
