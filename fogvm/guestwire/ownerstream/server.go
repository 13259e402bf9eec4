package ownerstream

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// Server is a guest's end of the owner's streams.
type Server struct {
	Identity ed25519.PrivateKey // the instance's
	Instance string
	Slot     int
	Locked   bool              // refuse all but a status, which Open must then censor
	View     func() *crdt.View // the statements that the guest has verified
	// Open prepares an allowed request. If it succeeds, Serve calls use exactly once, and closes the stream
	// when use returns. The context ends when the client loses its right.
	Open func(ctx context.Context, r Request) (use func(stream *tls.Conn), err error)
}

const (
	requestTimeout = time.Minute
	recheckPause   = time.Second
)

// Serve handles one stream, and closes it. The error may contain what the owner sent, so it is not for the host.
func (s *Server) Serve(ctx context.Context, c net.Conn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { c.Close() })
	cfg, err := newTLSConfig(s.Identity, func(stmt.Key) error { return nil }) // the rights depend on the request
	if err != nil {
		return err
	}
	stream := tls.Server(c, cfg)
	defer stream.Close()
	slow := time.AfterFunc(requestTimeout, cancel)
	var body []byte
	if err := custody.ReadMessage(stream, maxRequest, &body); err != nil {
		return err
	}
	slow.Stop()
	key, err := peerKey(stream.ConnectionState())
	if err != nil {
		return err
	}
	var r Request
	var use func(*tls.Conn)
	if err = json.Unmarshal(body, &r); err == nil {
		err = s.checkRequest(key, r)
	}
	if err == nil {
		use, err = s.Open(ctx, r)
	}
	if err != nil {
		return errors.Join(err, custody.WriteMessage(stream, reply{guestwire.ClipReason(err.Error()), codes.Of(err)}))
	}
	go func() {
		for range wakeup.Every(ctx, recheckPause) {
			if s.checkRequest(key, r) != nil {
				cancel()
			}
		}
	}()
	err = custody.WriteMessage(stream, reply{})
	use(stream) // also after an error, so that it frees what Open has prepared
	return err
}

// checkRequest applies the rules that nodes apply to ordinary instances.
func (s *Server) checkRequest(key stmt.Key, r Request) error {
	view := s.View()
	spec, exists := view.Instance(s.Instance)
	device, listed := view.Device(spec.Owner, key)
	allowed := (r.Exec == nil || device.MayRunCommands(spec.Name)) && (r.Port == 0 || device.MayReachPorts(spec.Name)) &&
		(r.Logs == nil && !r.Status || device.MayRead(spec.Name) || slices.Contains(spec.Delegates, key))
	switch {
	case !exists || key != spec.Owner && (!listed || !allowed):
		return codes.NotAllowed.Wrap(fmt.Errorf("the guest does not allow this to the key %s", key.Short()))
	case s.Locked && r != (Request{Slot: r.Slot, Status: true}):
		return codes.NotAllowed.Wrap(fmt.Errorf("%s is locked: nobody can reach its inside, not even its owner", spec.Name))
	case r.Slot != s.Slot:
		return fmt.Errorf("the node has connected you to replica %d instead of %d", s.Slot, r.Slot)
	}
	return nil
}
