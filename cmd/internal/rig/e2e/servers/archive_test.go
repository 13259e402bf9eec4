//go:build e2e && linux

package servers

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// serveArchive mirrors Debian's archive in the lab, which still has no route to the outside. Guests may not reach a
// private address, so the mirror has one for documentation.
func (l *lab) serveArchive() {
	const host, address = "deb.debian.org", "203.0.113.1"
	l.sh(fmt.Sprintf(`ip address add %s dev lo; curl -fsS --data '{"host": %q, "addresses": [%[1]q]}' http://127.0.0.1:8055/add-a
		echo 127.0.0.1 localhost >%[3]q; mount --bind %[3]q /etc/hosts`, address, host, l.path("hosts")))
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	inside, err1 := os.Open("/proc/" + l.pid() + "/ns/net")
	outside, err2 := os.Open("/proc/thread-self/ns/net")
	must(l.t, errors.Join(err1, err2, unix.Setns(int(inside.Fd()), unix.CLONE_NEWNET)))
	listener, err := net.Listen("tcp", address+":80")
	must(l.t, errors.Join(err, unix.Setns(int(outside.Fd()), unix.CLONE_NEWNET), inside.Close(), outside.Close()))
	mirror := &httptest.Server{Listener: listener, Config: &http.Server{
		Handler: &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: host}) }},
	}}
	mirror.Start()
	l.t.Cleanup(mirror.Close)
}

// copyExample returns a folder with the README's example.
func (l *lab) copyExample() string {
	dir := l.path("hello-server")
	must(l.t, os.CopyFS(dir, os.DirFS("../../../../../docs/examples/hello-server")))
	must(l.t, os.RemoveAll(dir+"/Formfile.lock"))
	return dir
}
