package main

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	osuser "os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/p2p"
)

// explainOpenError returns the error to show when the named step of open has failed.
func explainOpenError(c config.Config, step string, err error) error {
	var p *api.Problem
	var listen *p2p.ListenError
	switch {
	case errors.As(err, &p):
		return err
	case errors.As(err, &listen):
		flag := "--listen"
		if c.MeshPort != 0 && strings.HasSuffix(listen.Addr, fmt.Sprintf("/udp/%d", c.MeshPort)) {
			flag = "--mesh-port"
		}
		return listenProblem(flag, listen.Addr, listen.Err)
	}
	if p := permissionProblem("--data", c.Data, err); p != nil {
		return p
	}
	if p := permissionProblem("--api", c.Socket(), err); p != nil {
		return p
	}
	return fmt.Errorf("%s: %w", step, err)
}

// listenProblem explains why formd cannot listen on addr, which flag sets.
func listenProblem(flag, addr string, err error) error {
	// libp2p keeps only the text of the system's error.
	is := func(e syscall.Errno) bool { return strings.Contains(err.Error(), e.Error()) }
	why, hint := err.Error(), "choose another address with "+flag
	switch {
	case is(syscall.EADDRINUSE):
		why, hint = "the port is in use", "stop the program that uses it (ss -ltunp shows which), or choose a free port with "+flag
	case is(syscall.EADDRNOTAVAIL):
		why, hint = "this host does not have that address", "choose one of its addresses (ip address lists them) with "+flag
	case is(syscall.EACCES):
		why, hint = "this user may not open that port", "choose a port above 1023 with "+flag+", or give formd the capability CAP_NET_BIND_SERVICE"
	}
	return api.Problemf(api.ExitFailed, "cannot listen on %s: %s", addr, why).WithHint(hint)
}

// permissionProblem explains a denied access to root, which flag sets, or to a path above or below
// root. It returns nil for any other error.
func permissionProblem(flag, root string, err error) *api.Problem {
	var file *fs.PathError
	var socket *net.OpError
	var path string
	switch {
	case !errors.Is(err, fs.ErrPermission):
		return nil
	case errors.As(err, &file):
		path = file.Path
	case errors.As(err, &socket) && socket.Addr != nil:
		path = socket.Addr.String()
	}
	if path == "" || !isWithin(path, root) && !isWithin(root, path) {
		return nil
	}
	// The obstacle is the deepest part of the path that this user can see.
	info, err := os.Stat(path)
	for err != nil && path != filepath.Dir(path) {
		path = filepath.Dir(path)
		info, err = os.Stat(path)
	}
	if err != nil {
		return nil
	}
	self, owner := userName(os.Geteuid()), userName(int(info.Sys().(*syscall.Stat_t).Uid))
	hint := fmt.Sprintf("run formd as %s, or use %s to choose a path that %s may write to", owner, flag, self)
	if owner == self {
		hint = "give its owner access: chmod u+rwX " + path
	}
	return api.Problemf(api.ExitFailed, "user %s may not use %s, which belongs to %s and has mode %04o", self, path, owner, info.Mode().Perm()).WithHint(hint)
}

// isWithin reports whether path is dir or lies below it.
func isWithin(path, dir string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(rel)
}

// userName returns the name of a user, or the number if it has none.
func userName(uid int) string {
	id := strconv.Itoa(uid)
	if u, err := osuser.LookupId(id); err == nil {
		return u.Username
	}
	return id
}
