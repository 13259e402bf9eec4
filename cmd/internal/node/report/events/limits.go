package events

import (
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/appspec"
)

const kindLimit = "limit-reached"

// RecordLimit records that this node has refused a visitor of an instance. The zero Spec stands for a visitor
// whose site was not known yet.
func (c *Recorder) RecordLimit(of appspec.Spec, limit string) {
	if !c.repeats.ShouldReport(kindLimit + of.ID + limit) {
		return
	}
	e := history.PastEvent{Kind: kindLimit, Instance: of.ID, Name: of.Name, Owner: of.Owner, Text: "refuses visitors"}
	if of.ID != "" {
		e.Text += " of " + of.Name
	}
	e.Text += ", because they have reached " + limit
	c.cfg.Logger.Warn("this node "+e.Text, "instance", of.ID, "instance_name", of.Name)
	c.Record(e)
}
