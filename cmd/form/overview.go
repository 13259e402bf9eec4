package main

import (
	"context"
	"fmt"
	"io"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
)

// runAttention is form ls --attention.
func (a *app) runAttention(ctx context.Context, c *client.Client) error {
	s, err := overview.Read(ctx, c)
	if err != nil {
		return err
	}
	duties, err := overview.CheckDuties(ctx, c)
	if err != nil {
		return err
	}
	if s.Attention = overview.WithDuties(s.Attention, duties); len(s.Attention) == 0 && !a.p.JSON {
		a.p.Note("nothing needs attention")
	}
	return a.p.PrintResult(s.Attention, func(w io.Writer) {
		for _, concern := range s.Attention {
			a.writeFinding(w, concern.Severity, advice.FromSentence(concern.Text).Render(a.p.KitFor, a.p.Flags...), concern.Remedies)
		}
	})
}

// runWhatIf is form node status --what-if.
func (a *app) runWhatIf(ctx context.Context, c *client.Client, node string, all bool) error {
	predict := overview.WhatIf
	if all {
		predict = overview.WhatIfForAll
	}
	o, err := predict(ctx, c, node)
	if err != nil {
		return err
	}
	return a.p.PrintResult(o, func(w io.Writer) {
		fmt.Fprintln(w, o.Summary)
		for _, f := range o.Fates() {
			a.writeFinding(w, f.Severity, f.Text, f.Remedies)
		}
	})
}

func (a *app) writeFinding(w io.Writer, severity overview.Severity, text string, remedies []overview.Remedy) {
	fmt.Fprintf(w, "%-9s %s\n", severity, text)
	for _, r := range remedies {
		fmt.Fprintf(w, "%-9s hint: %s\n", "", r.Advice.Render(a.p.KitFor, a.p.Flags...))
	}
}
