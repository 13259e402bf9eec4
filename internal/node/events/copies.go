package events

import (
	"fmt"

	"github.com/formthefog/formation/internal/replication/copies"
)

// kindCopyTaken differs from plan.TookOver, the claim that follows it.
const kindCopyTaken = "copy-taken-over"

// RecordCopyEvent records a change of a replica's copies.
func (c *Recorder) RecordCopyEvent(v copies.Event) {
	r := c.cfg.Replica(v.ID)
	e, name, other, log := replicaEvent(r), replicaName(r), c.NodeName(v.Node), c.cfg.Logger.Warn
	switch e.Kind = string(v.Kind); v.Kind {
	case copies.StandbyInStep:
		e.Text, log = fmt.Sprintf("has a copy of %s in step on %s", name, other), c.cfg.Logger.Info
	case copies.StandbyDropped:
		e.Text = fmt.Sprintf("no longer counts the copy of %s on %s", name, other)
	case copies.TookOver:
		e.Kind, e.Text, log = kindCopyTaken, fmt.Sprintf("took the data of %s over from %s", name, other), c.cfg.Logger.Info
	case copies.Deposed:
		e.Kind, e.Text, log = "copy-given-up", "no longer holds the data of "+name, c.cfg.Logger.Info
	case copies.Repaired:
		e.Kind, e.Text = "copy-repaired", "repaired a copy of "+name
	case copies.CopySaved:
		e.Text = fmt.Sprintf("saved its earlier data of %s as a checkpoint", name)
	case copies.CopyRemoved:
		e.Text, log = "deleted its copy of "+name, c.cfg.Logger.Info
	default:
		e.Text = "changed the copies of " + name
	}
	if v.Text != "" {
		e.Text += ": " + v.Text
	}
	// A standby on a bad link comes and goes.
	missed, report := c.repeats.ShouldReportBurst(e.Kind + v.ID + other)
	if !report {
		return
	}
	if missed > 1 {
		e.Text += fmt.Sprintf(" (%d times since the last report)", missed)
	}
	log("this node "+e.Text, "instance", r.Instance, "instance_name", r.Name, "slot", r.Slot)
	c.Record(e)
}
