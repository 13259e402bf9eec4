package client

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/expirable"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
)

// Claims have only the code of a replica's reason. Its host gives the text, which may quote the app, to the owner.

const (
	// detailsTimeout limits the wait for the hosts, because the texts are only a part of a command's output.
	detailsTimeout = 2 * time.Second
	// detailsPause is how long a host is not asked again after it has failed to answer.
	detailsPause = 30 * time.Second
	// maxDetails is the most texts that are taken from one answer.
	maxDetails = 64
)

// knownDetails remembers what hosts have answered.
type knownDetails struct {
	once   sync.Once
	texts  *expirable.LRU[string, []api.Detail] // by instance
	asked  *expirable.LRU[string, bool]         // by the reasons that led to a request
	silent sync.Map                             // time.Time by node
}

func (c *Client) details() *knownDetails {
	known := State[knownDetails](c)
	known.once.Do(func() {
		known.texts, known.asked = expirable.NewLRU[string, []api.Detail](1024, nil, 0), expirable.NewLRU[string, bool](4096, nil, 0)
	})
	return known
}

// WithDetails gives an instance's reasons the texts that its hosts keep for those who may read its log.
func (c *Client) WithDetails(ctx context.Context, i api.Instance) api.Instance {
	return c.AllWithDetails(ctx, []api.Instance{i})[0]
}

// AllWithDetails is WithDetails for a list.
func (c *Client) AllWithDetails(ctx context.Context, list []api.Instance) []api.Instance {
	ctx, cancel := context.WithTimeout(ctx, detailsTimeout)
	defer cancel()
	list = slices.Clone(list)
	var asking errgroup.Group
	asking.SetLimit(api.MaxStreamsPerPeer / 2)
	for n := range list {
		if list[n] = c.fillInDetails(list[n]); lacksDetails(list[n]) {
			asking.Go(func() error {
				c.askForDetails(ctx, list[n])
				list[n] = c.fillInDetails(list[n])
				return nil
			})
		}
	}
	_ = asking.Wait() // none fails
	return list
}

// ExplainPlacement returns a node's reasons for the placement of an instance, with the texts of WithDetails.
func (c *Client) ExplainPlacement(ctx context.Context, i api.Instance) (api.Explain, error) {
	x, err := c.API().Explain(ctx, i.ID)
	if err != nil {
		return x, err
	}
	i.Reason, i.Replicas = x.Reason, nil
	for _, slot := range x.Slots {
		i.Replicas = append(i.Replicas, slot.Claims...)
	}
	x.Reason = c.WithDetails(ctx, i).Reason
	for n, slot := range x.Slots {
		i.Replicas = slot.Claims
		x.Slots[n].Claims = c.fillInDetails(i).Replicas
		for k, line := range slot.Why {
			slot.Why[k] = c.fillInText(i.ID, line)
		}
	}
	return x, nil
}

func listReasons(i api.Instance) []string {
	all := []string{i.Reason}
	for _, r := range i.Replicas {
		all = append(all, r.Reason, r.Undone)
	}
	return all
}

func lacksDetails(i api.Instance) bool { return slices.ContainsFunc(listReasons(i), api.HasDetailTag) }

func (c *Client) fillInDetails(i api.Instance) api.Instance {
	if !lacksDetails(i) {
		return i
	}
	i.Reason, i.Replicas = c.fillInText(i.ID, i.Reason), slices.Clone(i.Replicas)
	for n, r := range i.Replicas {
		i.Replicas[n].Reason, i.Replicas[n].Undone = c.fillInText(i.ID, r.Reason), c.fillInText(i.ID, r.Undone)
	}
	return i
}

func (c *Client) fillInText(instance, text string) string {
	known, _ := c.details().texts.Get(instance)
	for _, d := range known {
		text = strings.ReplaceAll(text, d.Public, d.Text)
	}
	return text
}

// askForDetails asks the hosts of an instance, unless they have answered for the same reasons before.
func (c *Client) askForDetails(ctx context.Context, i api.Instance) {
	known, reasons := c.details(), i.ID+strings.Join(listReasons(i), "\x00")
	if known.asked.Contains(reasons) {
		return
	}
	hosts := lists.Filter(i.Replicas, func(r api.Replica) bool {
		return r.Live != "dead" && (api.HasDetailTag(r.Reason) || api.HasDetailTag(r.Undone))
	})
	answers, failures := make([][]api.Detail, len(hosts)), make([]error, len(hosts))
	var asking sync.WaitGroup
	for n, r := range hosts {
		asking.Go(func() { answers[n], failures[n] = c.askHostForDetails(ctx, i, r.Node) })
	}
	asking.Wait()
	all, _ := known.texts.Get(i.ID)
	all = slices.Clone(all[max(len(all)-maxDetails, 0):])
	for _, answer := range answers {
		for _, d := range answer[:min(len(answer), maxDetails)] {
			if api.HasDetailTag(d.Public) {
				all = append(all, api.Detail{Public: d.Public, Text: guestwire.ClipReason(d.Text)})
			}
		}
	}
	known.texts.Add(i.ID, all)
	if !slices.ContainsFunc(failures, func(err error) bool { return err != nil && api.ExitCode(err) != api.ExitNotAllowed }) {
		known.asked.Add(reasons, true)
	}
}

func (c *Client) askHostForDetails(ctx context.Context, i api.Instance, host stmt.Key) ([]api.Detail, error) {
	if c.IsLocal() { // the socket needs no key
		if self, err := c.API().Node(ctx); err == nil && self.Node.Key == host && !self.LimitedKey {
			return c.API().Details(ctx, i.ID)
		}
	}
	if !c.IsOwn(i.Owner) || !c.HasKeyAtHand() {
		return nil, nil
	}
	silent := &c.details().silent
	if since, is := silent.Load(host); is && time.Since(since.(time.Time)) < detailsPause {
		return nil, context.DeadlineExceeded
	}
	node, err := c.APIOf(ctx, host)
	var list []api.Detail
	if err == nil {
		list, err = node.Details(ctx, i.ID)
	}
	if err != nil {
		c.Logger().Debug("a host gives no details", "instance", i.ID, "node", host, "err", err)
	}
	if err != nil && ctx.Err() == context.DeadlineExceeded {
		silent.Store(host, time.Now())
	}
	return list, err
}
