// Command hostile tests how nodes handle a misbehaving member. It joins a private network with a
// ticket, and sends the given nodes what the wire format forbids. It shares only the code for valid
// statements with them, and is not shipped.
//
// For each attack it prints one line of JSON: its peer ID, the expected class of refusal, and what
// happened to its connections. TestHostilePeers in cmd/formd runs it, and checks the results
// against the nodes' own state.
//
//	go run ./scripts/hostile --ticket TICKET [--revoked HEX] [--victim INSTANCE --owner KEY]
//		[--deleted HEX,…] [--attack REGEXP] MULTIADDR...
package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// attackTimeout limits an attack on one node. offenceTimeout applies instead if the node should
// disconnect the attacker, which can be slow on a slow machine.
const (
	attackTimeout  = 16 * time.Second
	offenceTimeout = time.Minute
)

// report is the output line for one attack.
type report struct {
	Attack string  `json:"attack"`
	Peer   peer.ID `json:"peer"`
	// Reason is the class under which nodes refuse the attack. It is empty if nodes cannot tell the
	// attack from honest behaviour, and only limit it.
	Reason string `json:"reason,omitempty"`
	// Offence means that nodes should disconnect and ban the peer.
	Offence bool `json:"offence,omitempty"`
	Admit   bool `json:"admit"` // whether nodes should admit the peer
	// Frozen is an instance whose owner has equivocated.
	Frozen  string         `json:"frozen,omitempty"`
	Targets []targetResult `json:"targets"`
}

// attackInputs describes the parts of the network that some attacks need.
type attackInputs struct {
	revoked string   // seed of a node key that the root has revoked, in hexadecimal
	victim  string   // a running instance of another owner
	owner   stmt.Key // the victim's owner
	deleted [][]byte // raw statements of an instance that its owner has deleted
}

// targetResult is the result of an attack on one node.
type targetResult struct {
	Peer     peer.ID `json:"peer"`
	Admitted bool    `json:"admitted"`
	Refusal  string  `json:"refusal,omitempty"` // the node's reason for refusing
	Sent     int     `json:"sent"`              // messages, frames or streams
	Cut      bool    `json:"cut,omitempty"`     // the node closed the connection
	Again    string  `json:"again,omitempty"`   // the node's refusal of a second join; "" if admitted
}

// attacks lists all attacks in the order in which they run.
var attacks = slices.Concat(stateAttacks, ownerAttacks, answerAttacks, blockAttacks, clientAttacks)

func main() {
	ticket := flag.String("ticket", "", "ticket of the network")
	var p attackInputs
	flag.StringVar(&p.revoked, "revoked", "", "seed of a node key that the root has revoked, in hexadecimal")
	flag.StringVar(&p.victim, "victim", "", "ID of an instance that runs")
	flag.TextVar(&p.owner, "owner", stmt.Key{}, "key of its owner")
	flag.Func("deleted", "raw statements of an instance that is deleted, in hexadecimal, with commas between", func(s string) error {
		for one := range strings.SplitSeq(s, ",") {
			raw, err := hex.DecodeString(one)
			if err != nil {
				return err
			}
			p.deleted = append(p.deleted, raw)
		}
		return nil
	})
	only := flag.String("attack", "", "regular expression of attacks")
	list := flag.Bool("list", false, "list the attacks")
	flag.Parse()
	if *list {
		for _, a := range attacks {
			fmt.Println(a.name)
		}
		return
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *ticket, p, *only, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "hostile:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, ticket string, p attackInputs, only string, addrs []string) error {
	t, err := stmt.ParseTicket(ticket)
	if err != nil {
		return err
	}
	re, err := regexp.Compile(only)
	if err != nil {
		return err
	}
	targets := make([]peer.AddrInfo, len(addrs))
	for i, a := range addrs {
		pi, err := peer.AddrInfoFromString(a)
		if err != nil {
			return err
		}
		targets[i] = *pi
	}
	out, said := json.NewEncoder(os.Stdout), sync.Mutex{}
	one := func(ctx context.Context, a attack) error {
		r, err := a.run(ctx, t, p, targets)
		if err != nil {
			return fmt.Errorf("%s: %w", a.name, err)
		}
		said.Lock()
		defer said.Unlock()
		return errors.Join(out.Encode(r), ctx.Err())
	}
	all, ctx := errgroup.WithContext(ctx)
	var busy []attack
	for _, a := range attacks {
		switch {
		case !re.MatchString(a.name) || a.role == asRevoked && p.revoked == "" || a.needs != nil && !a.needs(p):
		case a.idle:
			all.Go(func() error { return one(ctx, a) })
		default:
			busy = append(busy, a)
		}
	}
	all.Go(func() error {
		for _, a := range busy {
			if err := one(ctx, a); err != nil {
				return err
			}
		}
		return nil
	})
	return all.Wait()
}

// run attacks all targets at once. It uses a new identity, so that the penalty for one attack does
// not hide the effect of another.
func (a attack) run(ctx context.Context, t stmt.Ticket, p attackInputs, targets []peer.AddrInfo) (report, error) {
	l, err := newAttacker(t, a.role, p)
	if err != nil {
		return report{}, err
	}
	defer l.host.Close()
	r := report{
		Attack: a.name, Peer: l.host.ID(), Reason: a.reason, Offence: a.offence,
		Admit: a.role.isAdmitted(), Targets: make([]targetResult, len(targets)),
	}
	var all sync.WaitGroup
	for i, to := range targets {
		all.Go(func() { r.Targets[i] = a.runOnTarget(ctx, l, i, to) })
	}
	all.Wait()
	if a.freezes {
		id := instanceID(stmt.KeyOf(l.owner), stmt.KeyOf(l.owner), 0)
		r.Frozen = appspec.DocID(id).String()
	}
	return r, nil
}

// runOnTarget attacks one node and records what happens to the connection.
func (a attack) runOnTarget(ctx context.Context, l *attacker, n int, to peer.AddrInfo) targetResult {
	out := targetResult{Peer: to.ID, Refusal: l.awaitVerdict(ctx, to)}
	if out.Admitted = out.Refusal == ""; !out.Admitted || a.execute == nil {
		return out
	}
	limit := attackTimeout
	if a.offence {
		limit = offenceTimeout
	}
	actx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	out.Sent = a.execute(actx, l, n, to.ID)
	if !a.offence {
		l.flushGossip(actx, to.ID)
	} else if out.Cut = l.awaitDisconnect(actx, to.ID); out.Cut {
		out.Again = l.awaitVerdict(ctx, to)
	}
	return out
}

// awaitVerdict joins a node, and returns its refusal, or "". It tries again, as honest peers do,
// while the node gives no verdict: it may still be closing an old connection, or be so busy with the
// last flood that the hello times out.
func (l *attacker) awaitVerdict(ctx context.Context, to peer.AddrInfo) string {
	ctx, cancel := context.WithTimeout(ctx, offenceTimeout)
	defer cancel()
	for {
		refusal, err := l.joinNode(ctx, to)
		if err == nil {
			return refusal
		}
		if !wakeup.Sleep(ctx, 100*time.Millisecond) {
			return err.Error()
		}
	}
}
