package servers

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/lists"
)

var addIngressHint = advice.Textf("first let another node serve sites, and point the DNS records at it: {form node add USER@HOST --ingress}")

// weighSites finds the sites and public ports that the node serves as an ingress.
func (w *weigher) weighSites(ctx context.Context, c *client.Client) {
	known := map[stmt.Key]string{}
	for _, i := range w.instances {
		w.addSites(i, func(node stmt.Key) string {
			if _, isKnown := known[node]; !isKnown && i.Owner == w.owner { // an ingress answers only the owner
				known[node] = describeIngress(ctx, c, node, i.ID)
			}
			if text, isKnown := known[node]; isKnown {
				return text
			}
			return c.NodeName(ctx, node)
		})
	}
}

// describeIngress returns a node's name, with the addresses for DNS records if the node tells them.
func describeIngress(ctx context.Context, c *client.Client, node stmt.Key, instance string) string {
	name := c.NodeName(ctx, node)
	ctx, cancel := context.WithTimeout(ctx, client.BriefSurveyTimeout)
	defer cancel()
	if ingress, err := c.APIOf(ctx, node); err == nil {
		if sites, err := ingress.Sites(ctx, instance); err == nil && len(sites.Addresses) > 0 {
			return name + " (" + clip.Printable(strings.Join(sites.Addresses, ", ")) + ")"
		}
	}
	return name
}

// addSites judges one instance's public names. describe names another ingress for a message.
func (w *weigher) addSites(i api.Instance, describe func(stmt.Key) string) {
	var unserved, renamed, shared, successors []string
	join := func(texts []string, separator string) string { return strings.Join(lists.Unique(texts), separator) }
	for _, u := range i.Public {
		if !slices.Contains(u.Nodes, w.node.Key) {
			continue
		}
		others := w.findOtherIngresses(u)
		// A name that is not an own domain may contain the domain or the address of its ingress.
		isReplacement := func(o api.PublicURL) bool { return !u.Own && !o.Own && len(w.findOtherIngresses(o)) > 0 }
		switch {
		case len(others) > 0:
			shared = append(shared, hostOf(u))
			successors = append(successors, lists.Map(others[:min(len(others), 3)], describe)...)
		case slices.ContainsFunc(i.Public, isReplacement):
			renamed = append(renamed, u.URL)
		default:
			unserved = append(unserved, hostOf(u))
		}
	}
	isRunning := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return !isIdle(r) })
	switch names := join(unserved, ", "); {
	case len(unserved) == 0:
	case isRunning && !w.isDead && len(w.nodes) > 0: // a dead node serves nothing, and the last one has no successor
		w.lose(addIngressHint, "no other ingress serves %s at %s", i.Name, names)
	default:
		w.warn("no other ingress serves %s at %s\n"+
			"hint: to serve sites on another server: {form node add USER@HOST --ingress}; then point the DNS records at it", i.Name, names)
	}
	if len(shared) > 0 {
		w.warn("this node will no longer serve %s at %s, so visitors fail while a DNS record names this node\nhint: first point those records at %s",
			i.Name, join(shared, ", "), join(successors, " or "))
	}
	if len(renamed) > 0 {
		w.warn("%s will no longer answer at %s\nhint: to see its other URLs: {form urls %[1]s}", i.Name, join(renamed, ", "))
	}
}

// findOtherIngresses returns the other live nodes that serve a URL.
func (w *weigher) findOtherIngresses(u api.PublicURL) []stmt.Key {
	return slices.DeleteFunc(slices.Clone(u.Nodes), func(k stmt.Key) bool {
		return !slices.ContainsFunc(w.nodes, func(n api.Node) bool { return n.Key == k })
	})
}

func hostOf(u api.PublicURL) string {
	if parsed, err := url.Parse(u.URL); err == nil {
		return parsed.Hostname()
	}
	return clip.Printable(u.URL)
}

func isIdle(r api.Replica) bool {
	return r.Phase == string(crdt.ClaimStopped) || r.Phase == string(crdt.ClaimFailed)
}
