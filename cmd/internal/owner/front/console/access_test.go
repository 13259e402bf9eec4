package console

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
)

// countedSwarm counts the calls that have passed the check of access, and runs none.
type countedSwarm struct{ calls atomic.Int32 }

func (s *countedSwarm) Use(context.Context, func(*client.Client) error) error {
	s.calls.Add(1)
	return errors.New("this test has no swarm")
}

func (s *countedSwarm) UseUntilLost(ctx context.Context, _ func(context.Context, *client.Client) error) error {
	return s.Use(ctx, nil)
}

func TestStrangersGetNothingFromAnyRoute(t *testing.T) {
	var swarm countedSwarm
	routes := Pages(route.Machine{})
	for n := range routes {
		routes[n].Shared = false // the console's own calls must not count
	}
	c := start(t, Config{Swarm: &swarm, Routes: routes})
	other := start(t, Config{})
	used, unused, locked := c.newCode(), c.newCode(), c.trade(c.newCode())
	token := c.trade(used)
	c.request("/session/lock", c.page(locked))
	_, port, _ := strings.Cut(c.host, ":")

	for path, e := range c.table {
		// Each stranger differs from the console's own page in one way.
		secret, wrongKind := token, unused
		if e.access == linkCode {
			secret, wrongKind = unused, token
		}
		foreign := map[string]caller{
			"a foreign Host":               {host: "rebound.example:" + port, origin: "http://rebound.example:" + port, site: "same-origin", secret: secret},
			"only a foreign Host":          {host: "localhost:" + port, origin: "http://" + c.host, secret: secret},
			"a page of another site":       {host: c.host, origin: "https://example.org", site: "cross-site", secret: secret},
			"a page on another port":       {host: c.host, origin: "http://" + other.host, site: "same-site", secret: secret},
			"a sandboxed page":             {host: c.host, origin: "null", site: "cross-site", secret: secret},
			"a tag on another page":        {host: c.host, site: "same-site", secret: secret},
			"an origin with a longer name": {host: c.host, origin: "http://" + c.host + ".example.org", secret: secret},
		}
		if e.access != anybody {
			inURL, inCookie := c.page(""), c.page("")
			inURL.query, inCookie.cookie = "?token="+secret+"&code="+secret, "token="+secret
			for name, who := range map[string]caller{
				"another local user": c.page(""), "a guess": c.page("AAAAAAAAAAAAAAAAAAAAAAAAAA"), "a used link": c.page(used),
				"a locked token": c.page(locked), "the wrong kind of secret": c.page(wrongKind), "a secret in the URL": inURL, "a secret in a cookie": inCookie,
				"another console's token": c.page(other.trade(other.newCode())), "a caller without an Origin": {host: c.host, secret: secret},
			} {
				foreign[name] = who
			}
		}
		for name, who := range foreign {
			answer, body := c.request(path, who)
			if answer.StatusCode < 400 || answer.Header.Get(tokenHeader) != "" || len(body) > 100 {
				t.Errorf("%s gets %s from %s: %.100s", name, answer.Status, path, body)
			}
		}
	}
	if calls := swarm.calls.Load(); calls > 0 {
		t.Errorf("%d calls of strangers have reached the swarm", calls)
	}
	c.trade(unused) // the strangers have not used it up
	t.Logf("%d routes, of which %d are calls about the swarm", len(c.table), len(c.cfg.Routes))
}

func TestTheOwnPageMayUseEveryRouteUnderTheStrictPolicy(t *testing.T) {
	c := start(t, Config{Swarm: &countedSwarm{}, Routes: Pages(route.Machine{})})
	for path, e := range c.table {
		secret := c.newCode()
		if e.access != linkCode {
			secret = c.trade(secret)
		}
		answer, body := c.request(path, c.page(secret))
		if answer.StatusCode >= 400 {
			t.Errorf("%s gives %s: %s", path, answer.Status, body)
		}
		for name := range answer.Header {
			if name == "Set-Cookie" || strings.HasPrefix(name, "Access-Control") {
				t.Errorf("%s sends %s", path, name)
			}
		}
		policy := answer.Header.Get("Content-Security-Policy")
		isStrict := strings.HasPrefix(policy, "default-src 'none'") && strings.Contains(policy, "frame-ancestors 'none'") && !strings.ContainsAny(policy, "*:")
		if answer.StatusCode != http.StatusSwitchingProtocols && (!isStrict || strings.Contains(policy, "unsafe")) {
			t.Errorf("%s has the policy %q", path, policy)
		}
	}
}

func TestAReadOnlyConsoleRefusesEveryActionAndTerminal(t *testing.T) {
	c := start(t, Config{Swarm: &countedSwarm{}, Routes: Pages(route.Machine{}), ReadOnly: true})
	token := c.trade(c.newCode())
	for _, r := range c.cfg.Routes {
		answer, _ := c.request("/api/"+r.Name, c.page(token))
		if refused := answer.StatusCode == http.StatusForbidden; refused != (r.Kind == route.KindAction || r.Kind == route.KindTerminal) {
			t.Errorf("the %s %s gives %s", r.Kind, r.Name, answer.Status)
		}
	}
}

func TestNoTwoRoutesHaveOneName(t *testing.T) {
	seen := map[string]bool{}
	for _, r := range Pages(route.Machine{}) {
		if seen[r.Name] {
			t.Errorf("two routes are named %s", r.Name)
		}
		seen[r.Name] = true
	}
}
