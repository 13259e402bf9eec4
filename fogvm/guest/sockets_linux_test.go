package guest

import (
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/guest/health"
)

func TestFindsOwnListener(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer l.Close()
	all, err := health.FindTCPListeners()
	check(t, err)
	want := l.Addr().(*net.TCPAddr).AddrPort()
	i := slices.IndexFunc(all, func(l health.Listener) bool { return l.At == want })
	if i < 0 {
		t.Fatalf("the listener %v is missing from %v", want, all)
	}
	if name := socketOwnerName(all[i].Inode); !strings.HasPrefix("guest.test", name) || name == "" {
		t.Errorf("the socket's owner is %q, want the test binary", name)
	}
}
