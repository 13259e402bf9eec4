package await

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// verdictTime is enough for the nodes to notice a death.
const verdictTime = 12 * time.Second

// outlastSilentHosts keeps a replica whose node has just died from counting as ready. If the caller cannot reach such
// a node, it waits for the verdict of the others, because only the caller's own way there may be closed.
func outlastSilentHosts(ctx context.Context, c *client.Client, i api.Instance) error {
	if !c.MayAskNodes(i) {
		return nil
	}
	seemsReady := func(r api.Replica) bool { return r.Ready && r.Live != "dead" }
	brief, cancel := context.WithTimeout(ctx, client.BriefSurveyTimeout)
	defer cancel()
	began := time.Now()
	var silent sync.Map // by node
	var asking sync.WaitGroup
	for _, r := range i.Replicas {
		if !seemsReady(r) {
			continue
		}
		asking.Go(func() {
			if tried, ok := errors.AsType[*swarm.UnreachableError](c.Reach(brief, r.Node)); ok && len(tried.Peers) > 0 {
				silent.Store(r.Node, true)
			}
		})
	}
	asking.Wait()
	isInDoubt := func(r api.Replica) bool { _, isSilent := silent.Load(r.Node); return isSilent && seemsReady(r) }
	if !slices.ContainsFunc(i.Replicas, isInDoubt) {
		return nil
	}
	_, err := Until(ctx, c, i.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		return !slices.ContainsFunc(i.Replicas, isInDoubt) || w.Passed(began, verdictTime), nil
	})
	return err
}
