// Package verify is the verb form verify: it gets a chain or a pack from where the user points, and has
// package chain check it. A file or a URL needs no key and no swarm, and leaves the user's packs alone.
package verify

import (
	"context"
	"errors"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/verify/recorded"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/cmd/internal/protocol/gateway"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// KindVerify marks the events of this package.
const KindVerify progress.Kind = "verify"

// Verifier needs Store and Connect only for an instance or a CID.
type Verifier struct {
	Store   *client.Store
	Connect func(context.Context) (*client.Client, error) // the caller closes the Client
	// Base is the CID or local name of the confidential base that the user trusts. It may be ""; see isTrustedBoot.
	Base string

	// The others are zero outside tests.
	Transport *http.Transport
	Agent     string   // the path of the program that a runtime must contain
	Vendor    [][]byte // see custody.Verifier
}

// Request says what to verify.
type Request struct {
	Target string   // an instance, a CID, a file or a URL
	Owner  stmt.Key // the expected owner, or a pack's author; may be zero
	From   string   // a CAR file or a gateway's URL that has the pack; may be ""
	// Rebuild compares the pack with its source, if it has a Source.
	Rebuild packer.RebuildRequest
	// Require is "", or the least protection without which the report fails: confidential or locked.
	Require chain.Protection
}

// Result is a report, and what it is about.
type Result struct {
	*chain.Report
	// Chain is for anybody's eyes: it has the pack's root only if its evidence needs that, or if a gateway gave it. It is nil
	// for a pack alone.
	Chain *chain.Chain
}

// Verify fails only if it cannot judge. A link that does not hold is in the Result.
func (v Verifier) Verify(ctx context.Context, r Request) (Result, error) {
	if r.Require != "" && r.Require != chain.ProtectionConfidential && r.Require != chain.ProtectionLocked {
		return Result{}, usererr.Errorf(api.ExitUsage, "--require is %.40q; write confidential or locked", r.Require)
	}
	done, err := v.verifyTarget(ctx, r)
	if err == nil && r.Require != "" {
		done.Require(r.Require)
	}
	return done, err
}

func (v Verifier) verifyTarget(ctx context.Context, r Request) (Result, error) {
	if r.Target == "" {
		return Result{}, usererr.Errorf(api.ExitUsage, "the argument is empty").Hint("name an instance, a CID, a file or a URL")
	}
	id, notCID := cid.Decode(r.Target)
	switch {
	case gateway.IsURL(r.Target):
		return v.verifyPackAt(ctx, r)
	case strings.Contains(r.Target, "://"):
		data, from, err := v.fetchChain(ctx, r.Target)
		if err != nil {
			return Result{}, err
		}
		return v.verifyEncoded(ctx, r, data, from)
	case notCID == nil:
		return v.verifyPack(ctx, r, id)
	case isPath(r.Target):
		data, isChain, err := readChainFile(r.Target)
		if err != nil {
			return Result{}, err
		} else if !isChain {
			return v.verifyOtherFile(ctx, r)
		}
		return v.verifyEncoded(ctx, r, data, chain.Expected{})
	}
	return v.VerifyInstance(ctx, r)
}

// isPath reports whether target means a file. A word that could name an instance never does, or a
// stray file could stand in for the instance. A dotted word may be a mesh name.
func isPath(target string) bool {
	ref, err := client.ParseWholeRef(target)
	if err != nil {
		return true
	}
	info, err := os.Stat(target)
	return strings.Contains(ref.Text, ".") && (err == nil && !info.IsDir() || strings.Count(target, ".") == 1)
}

func (v Verifier) verifyEncoded(ctx context.Context, r Request, data []byte, want chain.Expected) (Result, error) {
	c, err := chain.Decode(data)
	if errors.Is(err, chain.ErrNewer) {
		return Result{}, usererr.Errorf(api.ExitFailed, "%s is %w", r.Target, err).Hint("upgrade form")
	} else if err != nil {
		report := &chain.Report{}
		report.Add(chain.KindNetwork, chain.Failed, "%s is %v", r.Target, err)
		return Result{Report: report}, nil
	}
	want.Owner = r.Owner
	return v.verifyChain(ctx, r, c, want, false)
}

// verifyChain also checks the pack's files if the request needs them, or with inSwarm.
func (v Verifier) verifyChain(ctx context.Context, r Request, c *chain.Chain, want chain.Expected, inSwarm bool) (Result, error) {
	want.Now, want.Vendor = time.Now(), v.Vendor
	done := Result{chain.Check(c, want), c}
	id, noPack := cid.Decode(done.Pack)
	if noPack != nil {
		return done, nil // the report has failed
	}
	if r.From == "" && r.Rebuild.Source == "" && !inSwarm {
		done.Add(chain.KindFiles, chain.Unchecked, "a chain has no files; to check them, add --from with a CAR file or a gateway's URL")
		return done, v.addRuntime(ctx, done.Report, nil)
	}
	hadRoots := len(c.Roots) > 0
	err := v.withPack(ctx, r, id, func(p foundPack) error {
		if len(c.Roots) == 0 && p.damage == nil {
			if c.Roots = p.roots; len(c.Evidence) > 0 && len(c.Booted) == 0 {
				for _, root := range p.roots {
					c.Booted = append(c.Booted, root.Node)
				}
			}
			done.Report = chain.Check(c, want)
		}
		return v.addFiles(ctx, done.Report, p, r.Rebuild)
	})
	if missing, ok := errors.AsType[*unavailableError](err); ok && r.Rebuild.Source == "" && ctx.Err() == nil {
		done.Add(chain.KindFiles, chain.Unchecked, "this machine cannot get them: %v", missing.error)
		err = v.addRuntime(ctx, done.Report, nil)
	}
	if !hadRoots && !gateway.IsURL(r.From) { // nodes give a pack to every owner who knows its root
		c.Roots = nil
	}
	return done, err
}

// verifyOtherFile verifies recorded evidence, or else a pack.
func (v Verifier) verifyOtherFile(ctx context.Context, r Request) (Result, error) {
	data, err := readRecordedFile(r.Target)
	switch {
	case err != nil:
		return Result{}, err
	case data == nil:
		return v.verifyPackAt(ctx, r)
	case r.From != "" || r.Rebuild.Source != "" || !r.Owner.IsZero():
		return Result{}, usererr.Errorf(api.ExitUsage, "%s is the evidence of a processor, which names no owner and no pack", r.Target).
			Hint("leave out --owner, --from and --rebuild")
	}
	report, err := recorded.Check(data, time.Now())
	if err != nil {
		return Result{}, usererr.Errorf(api.ExitUsage, "%s is %w", r.Target, err).Hint("append the certificate (VCEK), as in: cat report.bin vcek.pem >evidence.bin")
	}
	return Result{Report: report}, nil
}

func (v Verifier) verifyPackAt(ctx context.Context, r Request) (Result, error) {
	if r.From != "" {
		return Result{}, usererr.Errorf(api.ExitUsage, "%s is a pack already, so --from has no use", r.Target).
			Hint("to check that it is a certain pack: {form verify CID --from %s}", r.Target)
	}
	r.From = r.Target
	return v.verifyPack(ctx, r, cid.Undef)
}

func (v Verifier) verifyPack(ctx context.Context, r Request, id cid.Cid) (Result, error) {
	if id.Defined() && store.CheckCID(id) != nil {
		return Result{}, usererr.Errorf(api.ExitUsage, "%s is not the CID of a pack", id).Hint("to list the packs on this machine: {form pack ls}")
	}
	report := &chain.Report{}
	err := v.withPack(ctx, r, id, func(p foundPack) error {
		if p.damage == nil {
			report = chain.CheckPack(p.roots, chain.Expected{Owner: r.Owner})
		}
		return v.addFiles(ctx, report, p, r.Rebuild)
	})
	return Result{Report: report}, err
}
