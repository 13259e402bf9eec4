package main

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

// stateEnv is the environment variable that passes a stateTask to a child process. Each measurement
// has its own process, because memory is measured per process.
const stateEnv = "FORMATION_BENCH_STATE"

type stateTask struct {
	Role string // load | update | claim | rest | history | burst
	Dir  string // temporary folder; the state replica is in Dir/state
}

func runStateChild(ctx context.Context, task string) error {
	var t stateTask
	if err := json.Unmarshal([]byte(task), &t); err != nil {
		return err
	}
	roles := map[string]func(context.Context, *stateWorld) (map[string]float64, error){
		"load": t.measureLoad, "update": t.measureUpdate, "claim": t.measureClaim,
		"rest": t.measureAtRest, "history": t.measureHourlyUpdates, "burst": t.measureBurst,
	}
	values, err := roles[t.Role](ctx, newStateWorld())
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(values)
}

func runState(ctx context.Context, e *env, t stateTask) (map[string]float64, error) {
	cmd, err := childCommand(ctx, e, stateEnv, t)
	if err != nil {
		return nil, err
	}
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("state %s: %w", t.Role, err)
	}
	var values map[string]float64
	if err := json.Unmarshal(out, &values); err != nil {
		return nil, fmt.Errorf("state %s: %w", t.Role, err)
	}
	return values, nil
}

// measureLoad compares opening the log in Dir/state with verifying its signatures on all cores.
func (t stateTask) measureLoad(ctx context.Context, w *stateWorld) (map[string]float64, error) {
	empty, err := statesync.Open(w.replicaConfig(0, filepath.Join(t.Dir, fmt.Sprint("empty-", os.Getpid()))))
	if err != nil {
		return nil, err
	}
	before, err := restingMiB()
	if err != nil {
		return nil, err
	}
	start := time.Now()
	r, err := statesync.Open(w.replicaConfig(0, filepath.Join(t.Dir, "state")))
	if err != nil {
		return nil, err
	}
	instances := len(r.View().Instances())
	took := time.Since(start)
	held := r.Stats().Held
	after, err := mibAfterSync(ctx, r)
	if err := errors.Join(err, r.Close(), empty.Close()); err != nil {
		return nil, err
	}
	raws, err := logStatements(filepath.Join(t.Dir, "state"))
	if err != nil {
		return nil, err
	}
	if held != len(raws) || instances != stateInstances {
		return nil, fmt.Errorf("%d of %d statements held, %d instances", held, len(raws), instances)
	}
	verify, err := verifyAll(w, raws)
	if err != nil {
		return nil, err
	}
	return map[string]float64{"ratio": took.Seconds() / verify.Seconds(), "rss": after - before, "seconds": took.Seconds()}, nil
}

// mibAfterSync starts an anti-entropy session with r, and returns this process's memory afterwards.
// The replica builds its anti-entropy index on the first request and then keeps it.
func mibAfterSync(ctx context.Context, r *statesync.Replica) (float64, error) {
	s := inboundOnly{handler: make(chan func(context.Context, peer.ID, net.Conn), 1)}
	r.SetTransport(nil, s)
	defer runInBackground(ctx, r.Run)()
	ours, theirs := net.Pipe()
	if err := ours.Close(); err != nil {
		return 0, err
	}
	(<-s.handler)(ctx, peer.ID(stmt.KeyOf(stateKey("node", 1)).PeerID()), theirs)
	if r.Stats().FailedSessions == 0 {
		return 0, errors.New("the replica was not asked")
	}
	return restingMiB()
}

// inboundOnly is a stream transport without peers, which exposes the replica's handler.
type inboundOnly struct {
	handler chan func(context.Context, peer.ID, net.Conn)
}

func (inboundOnly) Peers() []peer.ID { return nil }

func (inboundOnly) Open(context.Context, peer.ID, string) (net.Conn, error) {
	return nil, errors.New("there are no peers")
}

func (s inboundOnly) Handle(_ string, h func(context.Context, peer.ID, net.Conn)) { s.handler <- h }

// verifyAll returns the time to verify only the statements' signatures, on all cores.
func verifyAll(w *stateWorld, raws [][]byte) (time.Duration, error) {
	type signed struct{ key, msg, sig []byte }
	all := make([]signed, 0, len(raws))
	for _, raw := range raws {
		st, err := stmt.Verify(raw, w.net)
		if err != nil {
			return 0, err
		}
		// The encoding is 0x82 and two byte strings; the second has 64 bytes (docs/reference/wire.md).
		payload := raw[1 : len(raw)-ed25519.SignatureSize-2]
		payload = payload[map[byte]int{0x58: 2, 0x59: 3}[payload[0]]:]
		msg := append([]byte("formation/stmt/1\x00"+string(st.Kind)+"\x00"), payload...)
		all = append(all, signed{st.Author[:], msg, raw[len(raw)-ed25519.SignatureSize:]})
	}
	runtime.GC()
	start := time.Now()
	var wg sync.WaitGroup
	bad := make([]int, runtime.GOMAXPROCS(0))
	for i := range bad {
		wg.Go(func() {
			for at := i; at < len(all); at += len(bad) {
				if !ed25519.Verify(all[at].key, all[at].msg, all[at].sig) {
					bad[i]++
				}
			}
		})
	}
	wg.Wait()
	took := time.Since(start)
	if n := slices.Max(bad); n > 0 {
		return 0, fmt.Errorf("%d signatures do not verify: the bench misreads the statements", n)
	}
	return took, nil
}

// measureUpdate times an owner's change to an instance, from the Author to the next View, in a
// state with stateInstances instances. It changes every instance of some owners.
func (t stateTask) measureUpdate(ctx context.Context, w *stateWorld) (map[string]float64, error) {
	const owners = 20
	r, err := statesync.Open(w.replicaConfig(0, filepath.Join(t.Dir, "state")))
	if err != nil {
		return nil, err
	}
	defer r.Close()
	r.View()
	var signs, updates []float64
	for o := range owners {
		key := stateKey("owner", o)
		a, err := authors.New(key, w.net, r.OwnerStatements(stmt.KeyOf(key)))
		if err != nil {
			return nil, err
		}
		a.Now = func() time.Time { return time.Now().Add(time.Hour) } // an hour after the instances were created
		for _, spec := range a.Instances() {
			sign, update, err := updateOne(ctx, r, a, key, spec)
			if err != nil {
				return nil, err
			}
			signs, updates = append(signs, sign), append(updates, update)
		}
	}
	return map[string]float64{"ratio": median(updates) / median(signs)}, nil
}

// updateOne returns the seconds for one signature and for one change of spec.
func updateOne(ctx context.Context, r *statesync.Replica, a *crdt.Author, key ed25519.PrivateKey, spec appspec.Spec) (sign, update float64, err error) {
	msg := make([]byte, 400)
	copy(msg, spec.ID)
	start := time.Now()
	ed25519.Sign(key, msg)
	sign = time.Since(start).Seconds()
	start = time.Now()
	raws, err := a.Set(spec.ID, func(s *appspec.Spec) { s.Restart++ })
	if err == nil {
		_, err = r.Submit(ctx, raws...)
	}
	if err != nil {
		return 0, 0, err
	}
	v := r.View()
	update = time.Since(start).Seconds()
	if now, ok := v.Instance(spec.ID); !ok || now.Restart != spec.Restart+1 {
		return 0, 0, fmt.Errorf("instance %s does not show its change", spec.ID)
	}
	return sign, update, nil
}

// measureClaim times a node's change to one of its claimsOfOne claims, up to the next View, in a
// state with stateInstances instances.
func (t stateTask) measureClaim(ctx context.Context, w *stateWorld) (map[string]float64, error) {
	const claimsOfOne = 30
	c := w.replicaConfig(0, filepath.Join(t.Dir, "state"))
	r, err := statesync.Open(c)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	var claims []crdt.Claim
	for _, s := range r.View().Instances()[:claimsOfOne] {
		claims = append(claims, crdt.Claim{Instance: s.ID, Owner: s.Owner, Generation: 1, Phase: crdt.ClaimRunning, Pack: s.Pack})
	}
	if err := r.SetClaims(ctx, claims); err != nil {
		return nil, err
	}
	self := stmt.KeyOf(c.Key)
	r.View()
	var signs, changes []float64
	msg := make([]byte, 400)
	for i := range 10 * claimsOfOne {
		msg[0]++
		start := time.Now()
		ed25519.Sign(c.Key, msg)
		signs = append(signs, time.Since(start).Seconds())
		claims[i%claimsOfOne].Ready = !claims[i%claimsOfOne].Ready
		start = time.Now()
		if err := r.SetClaims(ctx, claims); err != nil {
			return nil, err
		}
		v := r.View()
		changes = append(changes, time.Since(start).Seconds())
		if got := v.ClaimsBy(self); len(got) != claimsOfOne {
			return nil, fmt.Errorf("%d claims of the node show", len(got))
		}
	}
	return map[string]float64{"ratio": median(changes) / median(signs)}, nil
}
