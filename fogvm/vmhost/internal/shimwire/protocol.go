// Package shimwire is the protocol on the socket between fogvm's Manager and a VM's shim. Each line is
// bounded, and each request has a timeout for its reply. A shim outlives an upgrade of formd, so operations
// and keys never change, and a shim may ignore new keys.
package shimwire

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/fence"
)

// Socket is the name of the shim's socket in a run directory.
const Socket = "shim.sock"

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

// ListenIn replaces the socket dir/name by one with mode 0600. The caller removes the file.
func ListenIn(dir, name string) (net.Listener, error) {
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

// Request is the first line on every connection to a shim, in JSON. The shim answers with a
// Reply line. The rest of the stream depends on Op.
type Request struct {
	// Op is one of the op constants.
	Op   string `json:"op"`
	Port int    `json:"port,omitempty"`
	// Marks asks the shim to use markBroken on the connection of a dial.
	Marks bool                   `json:"marks,omitempty"`
	Exec  *guestwire.ExecRequest `json:"exec,omitempty"`
	Keys  []string               `json:"keys,omitempty"`
	// Secrets is the whole set.
	Secrets []guestwire.Secret `json:"secrets,omitempty"`
	// Until is when the VM must be paused unless its lease is renewed.
	Until time.Duration `json:"until,omitempty"`
	// Adopts marks the first OpStatus of a new formd. Public then replaces the host's public addresses.
	Adopts bool         `json:"adopts,omitempty"`
	Public []netip.Addr `json:"public,omitempty"`
	// Fence is for OpFence.
	Fence fence.Fence `json:"fence,omitzero"`
	// Sleep is for OpSleep. With other operations, it tells ReplyTimeout that the VM may have to wake.
	Sleep sleep.Rule `json:"sleep,omitzero"`
	// Force skips the guest's shutdown.
	Force bool `json:"force,omitempty"`
	// Name is the file to create for a copy.
	Name string `json:"name,omitempty"`
	// Since identifies an earlier copy, to copy only later changes. Mark identifies this copy.
	Since string `json:"since,omitempty"`
	Mark  string `json:"mark,omitempty"`
	// DiskName and DiskSince are like Name and Since, for a copy of the VM's disk at the same moment.
	// Name may then be empty.
	DiskName  string `json:"disk_name,omitempty"`
	DiskSince string `json:"disk_since,omitempty"`
	// Speed limits a copy, in bytes per second.
	Speed int64 `json:"speed,omitempty"`
	// OffersDraft and Reply.WantsDraft are described at disks.CopyRequest.
	OffersDraft bool `json:"offers_draft,omitempty"`
	// Room is the maximum size of a copy, in bytes.
	Room uint64 `json:"room,omitempty"`
	Grow Growth `json:"grow,omitzero"`
	// Move is a step of a live move, such as moveSend.
	Move string `json:"move,omitempty"`
	// Rule is for OpBeginLog.
	Rule *copyrules.Rule `json:"rule,omitempty"`
	// Headroom is as in guestwire.Control.
	Headroom int64 `json:"headroom,omitempty"`
}

// The values of Request.Op.
const (
	OpStatus  = "status" // a line of JSON Status now and at each change
	OpDial    = "dial"   // the bytes of a TCP connection to guest port Port
	OpDialUDP = "udp"    // datagrams to and from guest port Port, see guestnet.RelayDatagrams
	OpExec    = "exec"   // exec frames
	// OpStop ends the VM; the connection closes when the shim exits. With a Mark, the shim first
	// copies the changes between Since and the guest's shutdown, like OpCopy.
	OpStop      = "stop"
	OpReboot    = "reboot"    // shuts the guest down and boots it again
	OpAuthorize = "authorize" // replaces the owner's SSH keys in the guest
	OpSecrets   = "secrets"   // replaces the guest's secrets
	OpHold      = "hold"      // lets a leased VM run until Until; EndLease pauses it
	OpCopy      = "copy"      // copies the volumes to the file Name beside them; a second reply has the result
	OpFence     = "fence"     // replaces the fence
	OpSleep     = "sleep"     // replaces the rule for sleep
	OpHurry     = "hurry"     // see sleep.Gate.Hurry
	OpLimits    = "limits"    // the stream between a limits.Sharer and the shim's Limiter
	OpGrow      = "grow"      // enlarges the disks of the running guest to Grow
	OpLog       = "log"       // one call of a logged.Remote
	OpBeginLog  = "begin-log" // begins the log of a VM that has started beside another
	OpMove      = "move"      // one step of a live move; see package movewire
	OpUsage     = "usage"     // a line of JSON VMUsage
	OpHeadroom  = "headroom"  // passes Headroom to the guest
	OpMesh      = "mesh"      // the frames of a MeshPort
	OpCustody   = "custody"   // one custody.Call to a confidential guest, and its Reply
	OpOwner     = "owner"     // the bytes of an owner's stream to a confidential guest
	OpMeshNews  = "mesh-news" // statements for the guest; see Manager.MeshNews
)

// Reply is a shim's answer to a Request.
type Reply struct {
	Error string     `json:"error,omitempty"`
	Code  codes.Code `json:"code,omitempty"`  // of Error
	Whole bool       `json:"whole,omitempty"` // a full copy, not only the changes
	Raw   bool       `json:"raw,omitempty"`   // a raw disk, not a qcow2 image
	// Disk is true if the request has a DiskName. Only formd of version bac285a6 reads it. DiskWhole is like Whole.
	Disk      bool `json:"disk,omitempty"`
	DiskWhole bool `json:"disk_whole,omitempty"`
	// Unchanged means that the shim has made no files, because its VM has slept since the earlier copy.
	Unchanged  bool `json:"unchanged,omitempty"`
	WantsDraft bool `json:"wants_draft,omitempty"`
}

// SetError puts err, which may be nil, in the reply.
func (r *Reply) SetError(err error) {
	if err != nil {
		r.Error, r.Code = err.Error(), codes.Of(err)
	}
}

// Err returns the reply's error with its code, or nil.
func (r Reply) Err() error {
	if r.Error == "" {
		return nil
	}
	return r.Code.Or(r.Error).Wrap(errors.New(r.Error))
}

const maxShimLine = guestwire.MaxConfigBytes

// Conn reads lines and then raw bytes from one connection.
type Conn struct {
	net.Conn
	r     *bufio.Reader
	Marks atomic.Bool // the other side understands markBroken

	marking sync.Once
}

// NewConn takes ownership of c.
func NewConn(c net.Conn) *Conn { return &Conn{Conn: c, r: bufio.NewReader(c)} }

func (l *Conn) Read(p []byte) (int, error) { return l.r.Read(p) }

// CloseWrite half-closes the connection.
func (l *Conn) CloseWrite() error { return guestnet.CloseWrite(l.Conn) }

// IsAbandoned reports whether the other side has closed its socket.
func (l *Conn) IsAbandoned() bool {
	_, err := l.Write(nil)
	return err != nil
}

// ReadLine decodes the next line of JSON into v.
func (l *Conn) ReadLine(v any) error {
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

// WriteLine writes v as one line of JSON.
func (l *Conn) WriteLine(v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	_, err = l.Write(append(data, '\n'))
	return err
}

// Timeout limits requests that the shim answers without the guest. Tests change it.
var Timeout = 5 * time.Second

// ReplyTimeout limits the wait for the reply, but not the stream after it.
func (r Request) ReplyTimeout() time.Duration {
	if r.Sleep.IsOn() && r.Op != OpSleep {
		return sleep.Patience + Request{Op: r.Op}.ReplyTimeout()
	}
	switch r.Op {
	case OpGrow:
		return GrowTimeout
	case OpDial, OpDialUDP, OpExec, OpReboot, OpAuthorize, OpSecrets, OpMeshNews, OpCustody, OpOwner:
		return Timeout + 25*time.Second // the guest must answer too
	}
	return Timeout
}

// Open sends a request to the shim of dir, and returns the connection after a successful reply.
// It returns ErrNotRunning if it cannot reach a shim.
func Open(ctx context.Context, dir string, req Request) (*Conn, error) {
	asked, cancel := context.WithTimeout(ctx, req.ReplyTimeout())
	defer cancel()
	raw, err := dialIn(asked, dir, Socket)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotRunning, err)
	}
	c := NewConn(raw)
	if u, ok := raw.(*net.UnixConn); ok && req.Marks {
		c = NewConn(&markedConn{UnixConn: u})
	}
	stop := context.AfterFunc(asked, func() { raw.SetDeadline(time.Unix(1, 0)) })
	var reply Reply
	if err = c.WriteLine(req); err == nil {
		err = c.ReadLine(&reply)
	}
	switch {
	case !stop():
		err = asked.Err()
	case err != nil:
		err = fmt.Errorf("%w: %w", ErrNotRunning, err)
	case codes.Of(reply.Err()) == codes.PortClosed:
		err = fmt.Errorf("%w: %s", ErrPortClosed, reply.Error)
	case reply.Error == fmt.Sprintf("%v %q", ErrUnknownOp, req.Op):
		err = ErrUnknownOp
	case reply.Error != "":
		err = reply.Err()
	default:
		return c, nil
	}
	raw.Close()
	return nil, fmt.Errorf("%s: %w", req.Op, err)
}

// ErrNotRunning means that the VM exists but is not up.
var ErrNotRunning = errors.New("VM is not running")

// ErrUnknownOp means that the shim's version lacks the operation. The shims of all versions answer with this text.
var ErrUnknownOp = errors.New("unknown operation")

// Disks and volumes grow while the guest runs. Each step is idempotent. If one fails, the VM is
// restarted, which also enlarges them.

// GrowTimeout limits OpGrow.
const GrowTimeout = 2 * time.Minute

// Growth is the argument of OpGrow. Its fields are those of the desired VM.
type Growth struct {
	DiskBytes   uint64 `json:"disk_bytes"`
	VolumeBytes uint64 `json:"volume_bytes"`
	Restart     uint64 `json:"restart"`
}

// ErrPortClosed means that the guest refused the connection.
var ErrPortClosed = codes.PortClosed.Wrap(errors.New("nothing listens on that port"))
