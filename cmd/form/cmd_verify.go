package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/verify"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

const verifyLong = `Prints each link from an instance's owner to the nodes that run it, with its verdict, and then what you
may conclude. It exits with 1 if a link has failed.

  INSTANCE   an instance of your swarm: yours by its name, any other by its ID
  CID        a pack on this machine, in your swarm, or at --from
  FILE       a chain from --export, a pack as a CAR file, an SEV-SNP report with its certificates, or a TDX quote
  URL        a site that publishes its chain, a chain's file, or a pack at an IPFS gateway

A file or a URL needs no kit and no membership.`

const chainShows = "the instance's settings, with the names of its variables and its public SSH keys, the names of your devices, and its hosts' keys, addresses and statuses; it has no secret"

const rootEntitles = "evidence needs the pack's root, so a member of the swarm who reads the chain can download the pack, but none of the data"

type verifyOptions struct {
	verify.Request
	owner, export, base string
	publish, unpublish  bool
}

func newVerifyCommand(a *app) *cobra.Command {
	var o verifyOptions
	c := &cobra.Command{
		Use: "verify INSTANCE|CID|FILE|URL", Short: "check who ordered what, and which nodes say that they run it", Long: verifyLong,
		Args: argsBetween(1, 1, "one INSTANCE, CID, FILE or URL"),
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, name := range []string{"owner", "from", "rebuild", "file", "export", "require", "base"} {
				switch f := cmd.Flags().Lookup(name); {
				case f.Changed && f.Value.String() == "": // an unset variable must not turn a check off
					return usererr.Errorf(api.ExitUsage, "--%s is empty", name)
				case f.Changed && (o.publish || o.unpublish):
					return usererr.Errorf(api.ExitUsage, "--publish and --unpublish check nothing, so --%s has no use", name)
				}
			}
			if o.publish && o.unpublish {
				return usererr.Errorf(api.ExitUsage, "--publish and --unpublish cannot be combined")
			}
			o.Target = args[0]
			return a.runVerify(cmd.Context(), o)
		},
	}
	f := c.Flags()
	f.StringVar(&o.owner, "owner", "", "fail unless this key owns the instance, or has signed the pack")
	f.StringVar((*string)(&o.Require), "require", "", "fail unless the chain proves this protection: confidential or locked")
	f.StringVar(&o.base, "base", "",
		"trust the firmware and kernel of this confidential base, a CID or a name (default: the bases that you have built or imported from files)")
	f.StringVar(&o.From, "from", "", "take the pack from this CAR file or gateway's URL")
	f.StringVar(&o.Rebuild.Source, "rebuild", "", "build the source in this folder, and compare the result with the pack")
	f.StringVarP(&o.Rebuild.File, "file", "f", "", "with --rebuild: the Formfile or Dockerfile, if it has another name")
	f.Var((*hostsFlag)(&o.Rebuild.On), "on", "with --rebuild: run the steps on one of these nodes, which you trust with the verdict")
	f.StringVar(&o.export, "export", "", "write the chain to this file, which verifies offline")
	f.BoolVar(&o.publish, "publish", false, "instead of checking, let your instance's site serve its chain to anybody")
	f.BoolVar(&o.unpublish, "unpublish", false, "undo --publish")
	return c
}

type verifyAnswer struct {
	Verified   bool             `json:"verified"`
	Protection chain.Protection `json:"protection"`
	*chain.Report
	Conclusion string `json:"conclusion"`
}

func (a *app) runVerify(ctx context.Context, o verifyOptions) (err error) {
	v := verify.Verifier{Store: a.packStore(), Connect: a.connect, Base: o.base}
	if o.publish || o.unpublish {
		return a.publishChain(ctx, v, o.Target, o.publish)
	}
	if o.owner != "" {
		if o.Owner, err = stmt.ParseKey(o.owner); err != nil {
			return usererr.Errorf(api.ExitUsage, "--owner: %w", err).Hint("an owner prints its key with: {form key show}")
		}
	}
	if o.Rebuild.File != "" && o.Rebuild.Source == "" {
		return usererr.Errorf(api.ExitUsage, "--file needs --rebuild").Hint("name the folder of the source, as in: --rebuild .")
	}
	if len(o.Rebuild.On) > 0 && o.Rebuild.Source == "" {
		return usererr.Errorf(api.ExitUsage, "--on needs --rebuild").Hint("name the folder of the source, as in: --rebuild .")
	}
	o.Rebuild.Packer = func(s *store.Store) *packer.Packer { return a.packer(s) }
	o.Rebuild.Mirrors, o.Rebuild.Insecure = a.getenv(packer.MirrorsVariable), a.getenv(packer.InsecureVariable)
	done, err := v.Verify(ctx, o.Request)
	if err != nil {
		return err
	}
	err = a.p.PrintResult(verifyAnswer{done.Holds(), done.Protection(), done.Report, done.Conclusion()}, func(w io.Writer) {
		cli.TableOf(w, done.Links, []string{"LINK", "VERDICT", "FINDING"}, func(l chain.Link) []string {
			return []string{string(l.Kind), string(l.Verdict), strings.Join(strings.Fields(l.Text), " ")}
		})
		fmt.Fprintf(w, "\n%s\n", done.Conclusion())
	})
	if err == nil && o.export != "" {
		err = a.exportChain(done, o)
	}
	if err == nil && !done.Holds() {
		return usererr.ExitStatus(api.ExitFailed)
	}
	return err
}

// exportChain also writes a chain that has failed, which may prove a fault.
func (a *app) exportChain(done verify.Result, o verifyOptions) error {
	if done.Chain == nil {
		return usererr.Errorf(api.ExitUsage, "%s has no chain to export", o.Target).Hint("to write a pack to a file: {form pack export CID -o FILE.car}")
	}
	data, err := done.Chain.Encode()
	if err != nil {
		return err
	}
	if _, err := writeAtomically(o.export, func(w io.Writer) error { _, err := w.Write(data); return err }); err != nil {
		return fmt.Errorf("write the chain: %w", err)
	}
	shows := chainShows
	if len(done.Chain.Roots) > 0 || len(done.Chain.Booted) > 0 {
		shows = "the pack's settings, " + shows
	}
	if len(done.Chain.Booted) > 0 {
		shows += "\n" + rootEntitles
	}
	a.p.Note("%s shows %s", o.export, shows)
	return nil
}

func (a *app) publishChain(ctx context.Context, v verify.Verifier, target string, public bool) error {
	isConfidential, err := v.Publish(ctx, target, public)
	if err != nil {
		return err
	}
	shows := chainShows
	if isConfidential {
		shows = "the pack's settings, " + shows + "\n" + rootEntitles
	}
	if public {
		a.p.Note("the site of %s now shows anybody %s\nhint: a visitor checks it with {form verify} and the site's URL: {form urls %[1]s}", target, shows)
	} else {
		a.p.Note("the site of %s no longer serves its chain", target)
	}
	return a.p.PrintResult(map[string]bool{"published": public}, func(io.Writer) {})
}
