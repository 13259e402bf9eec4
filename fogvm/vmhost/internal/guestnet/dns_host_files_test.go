package guestnet

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

func TestResolverFollowsTheHostsFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, r := t.TempDir(), newResolver(t.Context())
		r.useHostFiles(func(path string) (*os.File, error) { return os.Open(filepath.Join(dir, filepath.Base(path))) })
		for _, c := range []struct {
			hosts, resolv      string
			addresses, servers []string
		}{
			{"::1 db.test\n", "", nil, []string{"127.0.0.1:53"}},
			{"# 192.0.2.9 db.test\nbad db.test\n192.0.2.1\tother DB.test # old\r\n192.0.2.2 db.test.", "search test\nnameserver 192.0.2.53\nnameserver bad\nnameserver fe80::1%eth0\n",
				[]string{"192.0.2.1", "192.0.2.2"}, []string{"192.0.2.53:53", "[fe80::1%eth0]:53"}},
		} {
			if err := errors.Join(os.WriteFile(filepath.Join(dir, "hosts"), []byte(c.hosts), 0o600), os.WriteFile(filepath.Join(dir, "resolv.conf"), []byte(c.resolv), 0o600)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(hostFileInterval)
			var addresses []string
			for _, record := range r.answerQuery(t.Context(), new(dns.Msg).SetQuestion("Db.test.", dns.TypeA)).Answer {
				addresses = append(addresses, record.(*dns.A).A.String())
			}
			if !slices.Equal(addresses, c.addresses) || !slices.Equal(r.servers(), c.servers) {
				t.Errorf("the addresses are %q and the servers %q, want %q and %q", addresses, r.servers(), c.addresses, c.servers)
			}
		}
		if _, err := OpenHostFile(filepath.Join(dir, "hosts")); !errors.Is(err, fs.ErrPermission) {
			t.Errorf("opening another file gives %v", err)
		}
	})
}
