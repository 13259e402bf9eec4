package fogvm

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/fogvm/internal/guestnet"
	"github.com/formthefog/formation/internal/protocol/guestwire"
)

const shimSocket = "shim.sock"

// withShortPath calls use with a short alias of dir/name. A unix socket's path is limited to 107
// bytes, and the data folder's path may be longer.
func withShortPath(dir, name string, use func(path string) error) error {
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: dir, Err: err}
	}
	defer unix.Close(fd)
	return use(fmt.Sprintf("/proc/self/fd/%d/%s", fd, name))
}

func listenIn(dir, name string) (net.Listener, error) {
	if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	var l *net.UnixListener
	err := withShortPath(dir, name, func(path string) (err error) {
		l, err = net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
		if err != nil {
			return err
		}
		// The path is valid only during this call, so the shim removes the file itself.
		l.SetUnlinkOnClose(false)
		return os.Chmod(path, 0o600)
	})
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", name, err)
	}
	return l, nil
}

func dialIn(ctx context.Context, dir, name string) (net.Conn, error) {
	var c net.Conn
	err := withShortPath(dir, name, func(path string) (err error) {
		var d net.Dialer
		c, err = d.DialContext(ctx, "unix", path)
		return err
	})
	return c, err
}

// shimRequest is the first line on every connection to a shim, in JSON. The shim answers with a
// shimReply line. The rest of the stream depends on Op.
type shimRequest struct {
	// Op is one of the op constants.
	Op   string `json:"op"`
	Port int    `json:"port,omitempty"`
	// Marks is true if the client of a dial understands markBroken.
	Marks bool                   `json:"marks,omitempty"`
	Exec  *guestwire.ExecRequest `json:"exec,omitempty"`
	Keys  []string               `json:"keys,omitempty"`
	// Secrets is the whole set.
	Secrets []guestwire.Secret `json:"secrets,omitempty"`
	// Until is when the VM must be paused unless its lease is renewed.
	Until time.Duration `json:"until,omitempty"`
	// Force skips the guest's shutdown.
	Force bool `json:"force,omitempty"`
	// Name is the file to create for a copy.
	Name string `json:"name,omitempty"`
	// Since identifies an earlier copy, to copy only later changes. Mark identifies this copy.
	Since string `json:"since,omitempty"`
	Mark  string `json:"mark,omitempty"`
	// DiskName and DiskSince are like Name and Since, for a copy of the VM's disk at the same moment.
	// Name may then be empty. Shims of released versions ignore both.
	DiskName  string `json:"disk_name,omitempty"`
	DiskSince string `json:"disk_since,omitempty"`
	// Speed limits a copy, in bytes per second. Shims of released versions ignore it.
	Speed int64 `json:"speed,omitempty"`
	// Room is the maximum size of a copy, in bytes.
	Room uint64 `json:"room,omitempty"`
	Grow growth `json:"grow,omitzero"`
	// Move is a step of a live move, such as moveSend.
	Move string `json:"move,omitempty"`
}

const (
	opStatus  = "status" // a line of JSON Status now and at each change
	opDial    = "dial"   // the bytes of a TCP connection to guest port Port
	opDialUDP = "udp"    // datagrams to and from guest port Port, see guestnet.RelayDatagrams
	opExec    = "exec"   // exec frames
	// opStop ends the VM; the connection closes when the shim exits. With a Mark, the shim first
	// copies the changes between Since and the guest's shutdown, like opCopy. Shims of released
	// versions make no copy, and send no second reply.
	opStop      = "stop"
	opReboot    = "reboot"    // shuts the guest down and boots it again
	opAuthorize = "authorize" // replaces the owner's SSH keys in the guest
	opSecrets   = "secrets"   // replaces the guest's secrets
	opHold      = "hold"      // lets a fenced VM run until Until; endLease pauses it
	opCopy      = "copy"      // copies the volumes to the file Name beside them; a second reply has the result
	opLimits    = "limits"    // the stream between a limits.Sharer and the shim's Guard; shims of released versions refuse it
	opGrow      = "grow"      // enlarges the disks of the running guest to Grow
	opLog       = "log"       // one call of a logged.Remote
	opMove      = "move"      // one step of a live move; see move_protocol.go
	opUsage     = "usage"     // a line of JSON VMUsage; shims of released versions refuse it
	opMesh      = "mesh"      // the frames of a MeshPort
	opCustody   = "custody"   // one custody.Call to a confidential guest, and its Reply
	opOwner     = "owner"     // the bytes of an owner's stream to a confidential guest
	opMeshNews  = "mesh-news" // statements for the guest; see Manager.MeshNews
)

type shimReply struct {
	Error string     `json:"error,omitempty"`
	Code  codes.Code `json:"code,omitempty"`  // of Error; older shims give none
	Whole bool       `json:"whole,omitempty"` // a full copy, not only the changes
	Raw   bool       `json:"raw,omitempty"`   // a raw disk, not a qcow2 image
	// Disk confirms that the shim has read shimRequest.DiskName. DiskWhole is like Whole.
	Disk      bool `json:"disk,omitempty"`
	DiskWhole bool `json:"disk_whole,omitempty"`
}

// setError puts err, which may be nil, in the reply.
func (r *shimReply) setError(err error) {
	if err != nil {
		r.Error, r.Code = err.Error(), codes.Of(err)
	}
}

// err returns the reply's error with its code, or nil.
func (r shimReply) err() error {
	if r.Error == "" {
		return nil
	}
	return r.Code.Or(r.Error).Wrap(errors.New(r.Error))
}

const maxShimLine = guestwire.MaxConfigBytes

// lineConn reads lines and then raw bytes from one connection.
type lineConn struct {
	net.Conn
	r     *bufio.Reader
	marks atomic.Bool // the other side understands markBroken
}

func newLineConn(c net.Conn) *lineConn { return &lineConn{Conn: c, r: bufio.NewReader(c)} }

func (l *lineConn) Read(p []byte) (int, error) { return l.r.Read(p) }

// CloseWrite half-closes the connection.
func (l *lineConn) CloseWrite() error { return guestnet.CloseWrite(l.Conn) }

func (l *lineConn) readLine(v any) error {
	var line []byte
	for {
		part, err := l.r.ReadSlice('\n')
		line = append(line, part...)
		if len(line) > maxShimLine {
			return errors.New("line too long")
		}
		if err == nil {
			return json.Unmarshal(line, v)
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return err
		}
	}
}

func (l *lineConn) writeLine(v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	_, err = l.Write(append(data, '\n'))
	return err
}

// shimTimeout limits requests that the shim answers without the guest. Tests change it.
var shimTimeout = 5 * time.Second

// replyTimeout limits the wait for the reply, but not the stream after it.
func (r shimRequest) replyTimeout() time.Duration {
	switch r.Op {
	case opGrow:
		return growTimeout
	case opDial, opDialUDP, opExec, opReboot, opAuthorize, opSecrets, opMeshNews, opCustody, opOwner:
		return shimTimeout + 25*time.Second // the guest must answer too
	}
	return shimTimeout
}

// openShim sends a request to the shim of dir, and returns the connection after a successful reply.
// It returns ErrNotRunning if it cannot reach a shim.
func openShim(ctx context.Context, dir string, req shimRequest) (*lineConn, error) {
	asked, cancel := context.WithTimeout(ctx, req.replyTimeout())
	defer cancel()
	raw, err := dialIn(asked, dir, shimSocket)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotRunning, err)
	}
	c := newLineConn(raw)
	if u, ok := raw.(*net.UnixConn); ok && req.Marks {
		c = newLineConn(&markedConn{UnixConn: u})
	}
	stop := context.AfterFunc(asked, func() { raw.SetDeadline(time.Unix(1, 0)) })
	var reply shimReply
	if err = c.writeLine(req); err == nil {
		err = c.readLine(&reply)
	}
	switch {
	case !stop():
		err = asked.Err()
	case err != nil:
		err = fmt.Errorf("%w: %w", ErrNotRunning, err)
	case codes.Of(reply.err()) == codes.PortClosed:
		err = fmt.Errorf("%w: %s", ErrPortClosed, reply.Error)
	case reply.Error != "":
		err = reply.err()
	default:
		return c, nil
	}
	raw.Close()
	return nil, fmt.Errorf("%s: %w", req.Op, err)
}

// relayOne moves bytes one way until either end is done; the caller closes.
func relayOne(to io.Writer, from io.Reader) {
	// Which side ended does not matter to an exec stream: both are closed.
	_, _ = io.Copy(to, from)
}
