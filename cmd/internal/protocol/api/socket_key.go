package api

import (
	"cmp"
	"net/http"
	"sync"

	"github.com/formthefog/formation/crdt/stmt"
)

// A request on the unix socket names its key in these headers. They need no signature, because a request
// without them has all the rights of the socket.
const (
	keyHeader   = "Formation-Key"
	ownerHeader = "Formation-Owner" // the owner that the key acts for
)

// KeyNamer returns the caller's public key, and the owner that it acts for. Both may be zero. Unless
// decides is true, the node allows the request with any key, so it is not worth opening one.
type KeyNamer func(decides bool) (key, owner stmt.Key, err error)

// NewSocketClient returns a client whose requests name the caller's key. nameKey may be nil.
func NewSocketClient(address string, nameKey KeyNamer) *Client {
	c := NewClient(UnixDialer(address))
	c.nameKey = nameKey
	return c
}

// operatorRoutes matches the requests for which the key decides.
var operatorRoutes = sync.OnceValue(func() *http.ServeMux {
	mux := http.NewServeMux()
	for _, r := range new(server).routes() {
		if r.access.isOperatorsRight() && r.path != "/v1/events/status" { // those events have no content
			mux.Handle(r.method+" "+r.path, http.NotFoundHandler())
		}
	}
	return mux
})

func (c *Client) addKeyHeaders(r *http.Request) error {
	if c.nameKey == nil {
		return nil
	}
	_, pattern := operatorRoutes().Handler(r)
	key, owner, err := c.nameKey(pattern != "")
	if err != nil || key.IsZero() {
		return err
	}
	r.Header.Set(keyHeader, key.String())
	if !owner.IsZero() {
		r.Header.Set(ownerHeader, owner.String())
	}
	return nil
}

// limitSocketCallers takes the operator's rights from a request that names a limited key.
func (s *server) limitSocketCallers(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if CallerOf(r.Context()) != (Caller{Local: true}) || r.Header.Get(keyHeader) == "" {
			next.ServeHTTP(w, r)
			return
		}
		var key, owner stmt.Key
		if err := cmp.Or(key.UnmarshalText([]byte(r.Header.Get(keyHeader))), owner.UnmarshalText([]byte(r.Header.Get(ownerHeader)))); err != nil {
			WriteProblem(w, Problemf(ExitUsage, "the headers %s and %s must be peer IDs: %v", keyHeader, ownerHeader, err))
			return
		}
		if owner = cmp.Or(owner, key); owner == key && s.OwnerOfKey != nil {
			owner = s.OwnerOfKey(key)
		}
		if owner != key {
			r = r.WithContext(WithCaller(r.Context(), Caller{Limited: true, Owner: owner, Device: key}))
		}
		next.ServeHTTP(w, r)
	})
}
