package secrets

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	passwordTimeout   = 30 * time.Second // for the hosts to learn a change
	passwordPollPause = 100 * time.Millisecond
)

// SitePassword is the password of an instance's site.
type SitePassword struct {
	User     string // "" keeps the user name, or else means sitepass.DefaultUser
	Password string
	Except   []int // public TCP ports that need no password; nil keeps them
}

// SitePasswordSet describes a password that the hosts ask for.
type SitePasswordSet struct {
	User   string `json:"user"`
	Except []int  `json:"except_ports"`
}

// SetSitePassword returns once each host of the instance asks for the password. It restarts nothing.
func SetSitePassword(ctx context.Context, c *client.Client, i api.Instance, r SitePassword) (done SitePasswordSet, err error) {
	w, spec, err := openSitePassword(ctx, c, i)
	if err != nil {
		return done, err
	}
	if spec.IsConfidential() {
		return done, ConfidentialPasswordError(i.Name)
	}
	old, err := OpenVerifier(w.Key, w.Author.Secrets(i.ID))
	if err != nil {
		return done, err
	}
	if err := checkExceptedPorts(&spec, r.Except, old.User != ""); err != nil {
		return done, err
	}
	if r.Except == nil {
		r.Except = old.Except
	}
	secret, err := r.SecretFor(cmp.Or(r.User, old.User, sitepass.DefaultUser))
	if err != nil {
		return done, err
	}
	if err := hosting.RequireHostsAboveFloor(ctx, c, i); err != nil {
		return done, err
	}
	err = SignSitePassword(ctx, w, secret)
	var frame seal.Frame
	if err == nil {
		frame, err = OpenPassword(w.Key, w.Author.Secrets(i.ID))
	}
	if err != nil {
		return done, err
	}
	w.WarnNoRecipients(ctx)
	return SitePasswordSet{cmp.Or(r.User, old.User, sitepass.DefaultUser), append([]int{}, r.Except...)}, AwaitSitePassword(ctx, c, i, frame.Salt())
}

// SignSitePassword gives an instance the secret with its site's password.
func SignSitePassword(ctx context.Context, p *edit.SecretWriter, secret edit.Secret) error {
	if !p.Author.HasRoomForSecrets(p.Instance.ID, []crdt.Secret{{Name: secret.Name}}) {
		return usererr.Errorf(api.ExitFailed, "your instances have too many secrets to add the password of %s", p.Instance.Name).
			Hint("delete instances that you do not need, and run the command again")
	}
	// The secret comes first: with only the label, the hosts would close every port.
	err := p.Rotate(ctx, secret.Name, func() ([][]byte, error) { return p.SealValue(secret) })
	if err == nil {
		err = edit.Spec(ctx, p.Client, p.Instance, RequirePasswordLabel)
	}
	if err != nil {
		return err
	}
	return p.AfterSecretChange(ctx, "")
}

// SecretFor returns the secret with which a host checks this password for a user.
func (r SitePassword) SecretFor(user string) (edit.Secret, error) {
	v, err := sitepass.New(user, r.Password, r.Except)
	if err != nil {
		return edit.Secret{}, usererr.Errorf(api.ExitUsage, "%w", err)
	}
	value, err := v.Encode()
	return edit.Secret{Name: sitepass.SecretName, Value: value}, err
}

// RemoveSitePassword opens a site to everybody, and returns once its hosts know that.
func RemoveSitePassword(ctx context.Context, c *client.Client, i api.Instance) error {
	w, spec, err := openSitePassword(ctx, c, i)
	if err != nil {
		return err
	}
	isPassword := func(s crdt.Secret) bool { return s.Name == sitepass.SecretName }
	if spec.Labels[sitepass.Label] == "" && !slices.ContainsFunc(w.Author.Secrets(i.ID), isPassword) {
		return usererr.Errorf(api.ExitNotFound, "%s has no password", i.Name).Hint("to set one: {form site password set %s}", i.Name)
	}
	err = edit.Spec(ctx, c, i, func(s *appspec.Spec) { s.Labels = client.Edits{Drop: []string{sitepass.Label}}.ApplyTo(s.Labels) })
	if err == nil {
		err = w.Rotate(ctx, sitepass.SecretName, func() ([][]byte, error) {
			if !slices.ContainsFunc(w.Author.Secrets(i.ID), isPassword) {
				return nil, nil
			}
			return w.RemoveSecret(sitepass.SecretName)
		})
	}
	if err == nil {
		err = w.AfterSecretChange(ctx, sitepass.SecretName)
	}
	if err != nil {
		return err
	}
	return AwaitSitePassword(ctx, c, i, nil)
}

func openSitePassword(ctx context.Context, c *client.Client, i api.Instance) (w *edit.SecretWriter, spec appspec.Spec, err error) {
	if err := cmp.Or(c.RequireOwner(i), c.RequireOwnersKey("change of a site's password"),
		client.RequireWholeSite(i, "password", "site", "password", "set")); err != nil {
		return nil, spec, err
	}
	if w, err = edit.NewSecretWriter(ctx, c, i); err == nil {
		spec, _ = client.FindSpec(w.Author, i.ID)
	}
	return w, spec, err
}

// OpenPassword returns nil if the instance has no password.
func OpenPassword(key ed25519.PrivateKey, secrets []crdt.Secret) (seal.Frame, error) {
	for _, s := range secrets {
		if s.Name == sitepass.SecretName {
			return seal.Open(key, s.Box, s.Sum)
		}
	}
	return nil, nil
}

// OpenVerifier returns the zero value if the instance has no password, or none that this version can read.
func OpenVerifier(key ed25519.PrivateKey, secrets []crdt.Secret) (sitepass.Verifier, error) {
	frame, err := OpenPassword(key, secrets)
	if err == nil && frame != nil {
		if v, err := sitepass.Parse(frame.Value()); err == nil {
			return v, nil
		}
	}
	return sitepass.Verifier{}, err
}

// ConfidentialPasswordError refuses a site password for a confidential instance.
func ConfidentialPasswordError(name string) error {
	return usererr.Errorf(api.ExitUsage, "%s cannot have a site password, because it is confidential: its hosts cannot read its requests", name).
		Hint("let the app check a password, and give it one with {form secret set}")
}

// checkExceptedPorts makes the owner decide about further public TCP ports, which may not speak HTTP.
func checkExceptedPorts(spec *appspec.Spec, except []int, wasDecided bool) error {
	spec = new(*spec)
	spec.Private = false // the password also holds once the owner has opened it
	site, _ := reach.SitePort(spec)
	for _, n := range except {
		if n == site.Number {
			return usererr.Errorf(api.ExitUsage, "--except-port: %d is the port of the site of %s", n, spec.Name).
				Hint("to open the site: {form site password rm %s}", spec.Name)
		} else if slices.Contains(reach.DomainPorts(spec), n) {
			return usererr.Errorf(api.ExitUsage, "--except-port: a domain of %s leads to port %d, and every domain needs the password", spec.Name, n).
				Hint("to see its domains: {form domain ls %s}", spec.Name)
		} else if !reach.IsPublic(spec, "tcp", n) {
			return usererr.Errorf(api.ExitUsage, "--except-port: %s has no public TCP port %d", spec.Name, n).Hint("to see its ports: {form inspect %s}", spec.Name)
		}
	}
	for _, p := range reach.PublicPorts(spec) {
		if p.Proto == "tcp" && p != site && !slices.Contains(reach.DomainPorts(spec), p.Number) && except == nil && !wasDecided {
			return usererr.Errorf(api.ExitUsage, "%s has the further public TCP port %d, which would then answer only HTTP requests with the password",
				spec.Name, p.Number).
				Hint("to leave that port as it is: {form site password set %s --except-port %d}", spec.Name, p.Number).
				Hint("to protect all ports: {form site password set %s --except-port none}", spec.Name)
		}
	}
	return nil
}

// RequirePasswordLabel keeps an instance off the nodes that cannot check a site password.
func RequirePasswordLabel(s *appspec.Spec) {
	s.Labels = client.Edits{Set: map[string]string{sitepass.Label: sitepass.Checked}}.ApplyTo(s.Labels)
}

// AwaitSitePassword waits until each live host has the secret with a salt, or with nil no password.
func AwaitSitePassword(ctx context.Context, c *client.Client, i api.Instance, salt []byte) error {
	step := progress.Start(ctx, client.KindSecrets, "waiting for the hosts of "+i.Name)
	defer step.Done()
	limited, cancel := context.WithTimeout(ctx, passwordTimeout)
	defer cancel()
	for _, r := range i.Replicas {
		if r.Live == "dead" {
			progress.Warn(ctx, client.KindSecrets, "node %s is down or cut off; it serves %s as before until it learns of the change", c.NodeName(ctx, r.Node), i.Name)
		}
		for r.Live != "dead" && r.Phase != string(crdt.ClaimFailed) && r.Phase != string(crdt.ClaimDraining) {
			err := checkSitePasswordOn(limited, c, r.Node, i.ID, salt)
			if err == nil {
				break
			}
			if !wakeup.Sleep(limited, passwordPollPause) {
				return cmp.Or[error](ctx.Err(),
					usererr.Errorf(api.ExitTimeout, "the change is signed, but node %s may still serve %s as before: %v", c.NodeName(ctx, r.Node), i.Name, err).
						Hint("check that node with {form node ls}, and run the command again"))
			}
		}
	}
	return nil
}

func checkSitePasswordOn(ctx context.Context, c *client.Client, node stmt.Key, id string, want []byte) error {
	n, err := c.APIOf(ctx, node)
	if err != nil {
		return err
	}
	salts, err := n.SecretSalts(ctx, id)
	if err != nil {
		return err
	}
	var has []byte
	if at := slices.IndexFunc(salts, func(s api.SecretSalt) bool { return s.Name == sitepass.SecretName }); at >= 0 {
		has = salts[at].Salt
	}
	there, err := n.Instance(ctx, id)
	if err == nil && (!bytes.Equal(has, want) || (there.Spec.Labels[sitepass.Label] == "") != (want == nil)) {
		err = fmt.Errorf("it has not learned of the change within %v", passwordTimeout)
	}
	return err
}

// RefusePasswordSecret keeps form secret from opening or closing a site by accident.
func RefusePasswordSecret(i api.Instance, name string) error {
	if name != sitepass.SecretName {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "the secret %s has the password of the site", name).
		Hint("to set the password: {form site password set %s}", i.Name).Hint("to open the site to everybody: {form site password rm %s}", i.Name)
}

// ParseExceptedPorts returns nil for no words, and an empty list for "none".
func ParseExceptedPorts(words []string) (ports []int, err error) {
	if len(words) == 1 && words[0] == "none" {
		return []int{}, nil
	}
	for _, word := range words {
		n, err := strconv.ParseUint(word, 10, 16)
		if err != nil || n == 0 {
			return nil, usererr.Errorf(api.ExitUsage, "--except-port: %.40q is not a port", word).Hint("give port numbers, such as 5432,7000, or only the word none")
		}
		ports = append(ports, int(n))
	}
	return ports, nil
}
