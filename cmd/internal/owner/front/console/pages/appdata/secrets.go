package appdata

import (
	"context"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/lists"
	storerun "github.com/formthefog/formation/store/run"
)

// Secrets describes an app's secrets, without their values.
type Secrets struct {
	List     []Secret `json:"list"`
	Password *Secret  `json:"password"` // of the site, or nil
	Missing  []string `json:"missing"`  // the app waits until these are set
	MaxBytes int      `json:"max_bytes"`
}

// Secret has the nodes that have its value, or have had it.
type Secret struct {
	api.Secret
	About         string `json:"about"` // set for a secret that form has named
	AwaitsRestart bool   `json:"awaits_restart"`
	NeedsSync     bool   `json:"needs_sync"` // it is encrypted to no node
}

func listSecrets(ctx context.Context, c *client.Client, i api.Instance, _ Request) (Secrets, error) {
	list, err := secrets.List(ctx, c, i)
	if err != nil {
		return Secrets{}, err
	}
	keepers, err := readers.FindSecretKeepers(ctx, c, i)
	out := Secrets{List: []Secret{}, Missing: lists.OrEmpty(storerun.DescribeSecrets(i.Spec.HeldFor)), MaxBytes: crdt.MaxSecretValue}
	for _, s := range list {
		shown := Secret{Secret: s, AwaitsRestart: secrets.AwaitsRestart(i, s), NeedsSync: len(s.Nodes) == 0}
		shown.Nodes = lists.OrEmpty(keepers.Of(s))
		if about := storerun.DescribeSecrets([]string{s.Name})[0]; about != s.Name {
			shown.About = about
		}
		switch s.Name {
		case appspec.BackupsSecret: // the schedule has its own card
		case sitepass.SecretName:
			out.Password = &shown
		default:
			out.List = append(out.List, shown)
		}
	}
	return out, err
}

// SecretRequest names a secret.
type SecretRequest struct {
	Request
	Name string `json:"name"`
}

// SetSecretRequest has the exact bytes of a value.
type SetSecretRequest struct {
	SecretRequest
	Value []byte `json:"value"`
	Env   *bool  `json:"env"` // nil keeps the setting
}

func setSecret(ctx context.Context, c *client.Client, i api.Instance, r SetSecretRequest) (route.None, error) {
	_, err := secrets.Apply(ctx, c, i, secrets.Change{Name: r.Name, Value: r.Value, Env: r.Env})
	return route.None{}, err
}

func removeSecret(ctx context.Context, c *client.Client, i api.Instance, r SecretRequest) (route.None, error) {
	_, err := secrets.Apply(ctx, c, i, secrets.Change{Name: r.Name, Remove: true})
	return route.None{}, err
}

func syncSecrets(ctx context.Context, c *client.Client, i api.Instance, _ Request) (route.None, error) {
	n, err := secrets.Sync(ctx, c, i)
	if err != nil {
		return route.None{}, err
	}
	if i.Confidential {
		_, err = await.SyncKey(ctx, c, i)
	} else {
		progress.Note(ctx, client.KindSecrets, "%d of %d secrets encrypted again, for %s", n.Encrypted, n.Secrets, phrase.Count(n.Nodes, "node"))
	}
	return route.None{}, err
}

// PasswordRequest has the password of a site. An empty User or Except keeps its value.
type PasswordRequest struct {
	Request
	User     string `json:"user"`
	Password string `json:"password"`
	Except   string `json:"except"` // as --except-port takes it
}

func setSitePassword(ctx context.Context, c *client.Client, i api.Instance, r PasswordRequest) (done secrets.SitePasswordSet, err error) {
	except, err := secrets.ParseExceptedPorts(strings.FieldsFunc(r.Except, func(c rune) bool { return c == ',' }))
	if err != nil {
		return done, err
	}
	if done, err = secrets.SetSitePassword(ctx, c, i, secrets.SitePassword{User: r.User, Password: r.Password, Except: except}); err == nil {
		progress.Note(ctx, client.KindSecrets, "%s asks for the password of the user %s", i.Name, done.User)
	}
	return done, err
}

func removeSitePassword(ctx context.Context, c *client.Client, i api.Instance, _ Request) (route.None, error) {
	return route.None{}, secrets.RemoveSitePassword(ctx, c, i)
}
