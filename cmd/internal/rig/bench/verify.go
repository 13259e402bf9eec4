package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/attest/simulated"
	"github.com/formthefog/formation/fogvm/confidential/chainfile"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	storerun "github.com/formthefog/formation/store/run"
)

var attestedHosts = []string{"n1", "n2", "n3"}

func benchVerify(ctx context.Context, e *env) (map[string]float64, error) {
	data, err := makeAttestedChain()
	file := filepath.Join(e.Dir, "bench.chain")
	if err == nil {
		err = os.WriteFile(file, data, 0o600)
	}
	if err != nil {
		return nil, err
	}
	stranger := &owner{e: e, home: filepath.Join(e.Dir, "home")}
	var seconds []float64
	for range 9 {
		began := time.Now()
		out, err := stranger.runForm(ctx, "verify", file)
		if err != nil {
			return nil, err
		} else if bytes.Count(out, []byte("booted the pack")) != len(attestedHosts) {
			return nil, fmt.Errorf("form verify has not accepted the evidence of each replica:\n%s", out)
		}
		seconds = append(seconds, time.Since(began).Seconds())
	}
	return map[string]float64{"verify-chain": median(seconds)}, nil
}

// setUp lets package custodytest work outside a test. Its failure ends the program.
type setUp struct{ testing.TB }

func (setUp) Helper()           {}
func (setUp) Fatal(args ...any) { panic(fmt.Sprint(args...)) }

// makeAttestedChain returns the chain of a locked instance with a replica on each of the simulated hosts.
func makeAttestedChain() ([]byte, error) {
	processor, err := simulated.New(simulated.Options{})
	if err != nil {
		return nil, err
	}
	w := custodytest.NewSimulated(setUp{}, storerun.ConfidentialLocked)
	w.Change(func(s *appspec.Spec) { s.Replicas = len(attestedHosts) })
	pack := w.Spec().Pack
	c := chainfile.Chain[struct{}]{Name: w.Network.Name, Root: w.Network.Root, Instance: w.Instance, Statements: w.News().Statements, Booted: w.Roots(pack)}
	_, base, err := c.Booted.Pack(pack)
	w.Must(err)
	for slot, node := range attestedHosts {
		host := w.ReplicaHost(node, slot)
		host.Processor, host.Boot.CommandLine = processor, base.Runtime.CommandLineFor(true)
		claim := crdt.Claim{Instance: w.Instance, Owner: w.Spec().Owner, Slot: slot, Phase: crdt.ClaimRunning, Pack: pack, Accel: "kvm"}
		signed, err := crdt.NewRegisters(custodytest.PrivateKey(node), c.Network(), 1).
			Claims(crdt.NewState(c.Network(), stmt.Key{}, crdt.NewModel()), []crdt.Claim{claim})
		w.Must(err)
		c.Statements, c.Evidence = append(c.Statements, signed[0].Statement().Raw), append(c.Evidence, w.Launch(host).Request.Evidence)
	}
	return c.Encode()
}
