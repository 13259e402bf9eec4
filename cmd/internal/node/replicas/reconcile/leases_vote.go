package reconcile

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/lease/leasing"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/whole"
)

// ProtoLease is the protocol of lease requests, without the network's prefix. Each side sends one
// frame: a length of four bytes and a CBOR map (docs/reference/wire.md).
const ProtoLease = "lease/1"

// maxLeaseFrame is the size limit of a request or an answer, in bytes.
const maxLeaseFrame = 1 << 10

// leaseTimeout limits one request. Its round lasts no longer.
const leaseTimeout = 5 * time.Second

// leaseRequest is plan.Question on the wire.
type leaseRequest struct {
	Instance appspec.DocID `cbor:"inst"`
	Set      lease.SetID   `cbor:"set"`
	Nonce    uint64        `cbor:"nonce"`
	Held     bool          `cbor:"held,omitempty"`
	Release  bool          `cbor:"release,omitempty"`
	Run      uint64        `cbor:"run,omitempty"`
}

type leaseAnswer struct {
	Granted bool   `cbor:"ok,omitempty"`
	Busy    bool   `cbor:"busy,omitempty"`
	Later   bool   `cbor:"later,omitempty"`
	Reason  string `cbor:"why,omitempty"`
}

// maxReason limits the length of a voter's reason, in bytes.
const maxReason = 200

func (l *Leases) askVoter(ctx context.Context, a lease.Ask) (lease.Answer, error) {
	doc, err := appspec.ParseDocID(a.Instance)
	if err != nil {
		return lease.Answer{}, err
	}
	r := leaseRequest{Instance: doc, Set: a.Set, Nonce: a.Nonce, Held: a.Held, Release: a.Release, Run: a.Run}
	if a.To == l.cfg.Self {
		return l.answerAndCount(l.cfg.Self, r), nil
	}
	ctx, cancel := context.WithTimeout(ctx, leaseTimeout)
	defer cancel()
	c, err := l.cfg.Streams.Open(ctx, PeerOf(a.To), ProtoLease)
	if err != nil {
		return lease.Answer{}, err
	}
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	var answer leaseAnswer
	if err := errors.Join(writeMessage(c, r), readLeaseFrame(c, &answer)); err != nil {
		return lease.Answer{}, err
	}
	return lease.Answer{Granted: answer.Granted, Busy: answer.Busy, Later: answer.Later, Reason: clip.KeepStart(answer.Reason, maxReason)}, nil
}

func (l *Leases) serveVote(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	if !l.serveSlots.TryAcquire(1) {
		return // busy; the holder retries
	}
	defer l.serveSlots.Release(1)
	k, err := KeyOf(from)
	if err != nil || !l.cfg.View().IsMember(k, stmt.RoleNode) || c.SetDeadline(time.Now().Add(leaseTimeout)) != nil {
		return
	}
	var r leaseRequest
	if err := readLeaseFrame(c, &r); err != nil {
		l.log.Debug("cannot read a lease request", "peer", k, "err", err)
		return
	}
	a := l.answerAndCount(k, r)
	_ = writeMessage(c, leaseAnswer{Granted: a.Granted, Busy: a.Busy, Later: a.Later, Reason: a.Reason}) // the holder retries
}

// answerAndCount answers a request, and counts the answer unless the request was a release.
func (l *Leases) answerAndCount(from stmt.Key, r leaseRequest) lease.Answer {
	a := l.castVote(from, r)
	if r.Release {
		return a
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if a.Granted {
		l.granted++
	} else {
		l.denied++
	}
	return a
}

// castVote answers a request from this node's state. A grant is on disk before it is returned.
func (l *Leases) castVote(from stmt.Key, r leaseRequest) lease.Answer {
	no := func(why string) lease.Answer { return lease.Answer{Reason: why} }
	if !l.cfg.Ready() {
		return no("its state is not synchronised")
	}
	q := leasing.Request{Instance: r.Instance.String(), Set: r.Set, Nonce: r.Nonce, Held: r.Held, Release: r.Release, Run: r.Run}
	request, known, refusal := leasing.CheckRequest(l.cfg.View(), l.cfg.Self, from, q)
	if refusal != "" {
		return no(refusal)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	a, changed := l.voter.Ask(l.cfg.Now(), request, known)
	if changed || a.Granted && l.writeErr != nil {
		l.persistVotes()
	}
	if l.writeErr != nil && a.Granted {
		return no("it cannot write its votes: " + diskErrorText(l.writeErr))
	}
	return a
}

// diskErrorText describes a failed write without the path, for other nodes and for people.
func diskErrorText(err error) string {
	if code, ok := errors.AsType[syscall.Errno](err); ok {
		return code.Error()
	}
	return "its disk fails"
}

func readLeaseFrame(r io.Reader, v any) error { return readMessage(r, maxLeaseFrame, v) }

const votesFile = "votes"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// loadVotes reads a voter's saved state. It returns nil if the file is missing or damaged; the
// voter then assumes that it has forgotten votes.
func loadVotes(dir string) (*lease.Memory, error) {
	b, err := os.ReadFile(filepath.Join(dir, votesFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	n := len(b) - 4
	if n < 0 || crc32.Checksum(b[:n], castagnoli) != binary.BigEndian.Uint32(b[n:]) {
		return nil, nil
	}
	var m lease.Memory
	if stmt.Unmarshal(b[:n], &m) != nil {
		return nil, nil // written by another version
	}
	return &m, nil
}

// saveVotes replaces the saved state. If it returns nil, the state survives a crash of the host.
func saveVotes(dir string, m lease.Memory) error {
	b, err := stmt.Marshal(m)
	if err != nil {
		return err
	}
	return whole.Write(filepath.Join(dir, votesFile), binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli)), 0o600)
}
