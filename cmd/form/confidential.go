package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/lists"
	storerun "github.com/formthefog/formation/store/run"
)

// addGrantFlags adds the flags that say which guests get the key of a confidential instance.
func addGrantFlags(f *pflag.FlagSet, o *grant.Options) {
	f.BoolFunc("allow-simulated",
		"confidential: also accept simulated processors, which leaves the instance UNPROTECTED for good; only for a new instance", func(text string) error {
			allow, err := strconv.ParseBool(text)
			o.Simulated = &allow
			return err
		})
	f.Func("min-firmware",
		"confidential: the lowest `LEVELS` of a family of processors, as FAMILY=BOOT.TEE.SNP.MICROCODE; FAMILY- refuses it (repeatable)", o.AddFirmware)
	f.Func("chip", "confidential: accept only the processors with such an `ID`; ID- removes one (repeatable)", o.AddChip)
	f.Func("plain-peer",
		"confidential: accept the ordinary instance `NAME` on the mesh, although its hosts can pose as it; NAME- removes one (repeatable)", o.AddPlainPeer)
}

// addConfidentialFlag adds --confidential to a command that has no build flags.
func addConfidentialFlag(f *pflag.FlagSet, mode *string, usage string) {
	f.Func("confidential", usage, func(text string) error {
		if text != storerun.ConfidentialOn && text != storerun.ConfidentialLocked {
			return fmt.Errorf("it is neither %s nor %s", storerun.ConfidentialOn, storerun.ConfidentialLocked)
		}
		*mode = text
		return nil
	})
	f.Lookup("confidential").NoOptDefVal = storerun.ConfidentialOn
}

// hintDetachedMode adds a hint to the error of a command line that has --confidential MODE, whose MODE counts as an
// argument.
func hintDetachedMode(args []string, hints []advice.Text) []advice.Text {
	at := slices.Index(args, "--confidential") + 1
	if at == 0 || at == len(args) || args[at] != storerun.ConfidentialOn && args[at] != storerun.ConfidentialLocked || slices.Contains(args[:at], "--") {
		return hints
	}
	return append([]advice.Text{advice.Textf("a mode follows an equals sign: --confidential=%s", args[at])}, hints...)
}

// confidentialText is the short form of an instance's confidentiality, for tables.
func confidentialText(i api.Instance) string {
	switch {
	case i.Simulated && i.Locked:
		return "UNPROTECTED,locked"
	case i.Simulated:
		return "UNPROTECTED"
	case i.Locked:
		return "locked"
	}
	return yesOrNo(i.Confidential)
}

// grantPairs describes the grant of a confidential instance, and is empty for nil.
func grantPairs(g *appspec.Grant, isLocked bool) [][2]string {
	if g == nil {
		return nil
	}
	text := "yes, on AMD SEV-SNP"
	if g.Simulated {
		text = client.Unprotected
	}
	lock := textIf(isLocked, "yes: "+client.WhatALockForbids)
	signed := time.Unix(int64(g.Time), 0)
	return append([][2]string{{"confidential", text}, {"locked", lock}, {"grant signed", phrase.Time(&signed)}}, grant.Describe(g)...)
}

type syncOptions struct {
	acceptDisk, yes bool
	replica         int // negative: those that refuse their disks
}

// runKeySync is form secret sync for a confidential instance.
func (a *app) runKeySync(ctx context.Context, c *client.Client, i api.Instance, o syncOptions) error {
	if o.acceptDisk {
		slots, err := keyholder.SlotsRefusingDisks(i, o.replica)
		if err != nil {
			return err
		}
		names := lists.Join(slots, ", ", func(slot int) string { return fmt.Sprintf("%s/%d", i.Name, slot) })
		a.p.Warn("%s will use whichever disk its host offers next, even an old or empty one; later writes are then lost, and old data such as a former password counts again", names)
		if yes, err := a.confirm(ctx, "Accept that disk?", "Accept", "Keep waiting", o.yes); err != nil || !yes {
			return err
		}
		if err := keyholder.AcceptDisks(ctx, c, i, slots); err != nil {
			return err
		}
		if i.Desired.Phase == string(appspec.PhaseStopped) {
			return a.answerChange(i, "its next start accepts the disk")
		}
	}
	keys, err := await.SyncKey(ctx, c, i)
	if err != nil {
		return err
	}
	return a.answerChange(i,
		fmt.Sprintf("key given to %s; its replicas and %d of %d key keepers have it", phrase.Count(keys.Given, "guest"), keys.Holders, keys.Keepers))
}
