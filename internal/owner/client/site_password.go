package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/sitepass"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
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
func (c *Client) SetSitePassword(ctx context.Context, i api.Instance, r SitePassword) (done SitePasswordSet, err error) {
	w, spec, err := c.openSitePassword(ctx, i)
	if err != nil {
		return done, err
	}
	if spec.IsConfidential() {
		return done, confidentialPasswordError(i.Name)
	}
	old, err := openVerifier(w.key, w.author.Secrets(i.ID))
	if err != nil {
		return done, err
	}
	if err := checkExceptedPorts(&spec, r.Except, old.User != ""); err != nil {
		return done, err
	}
	if r.Except == nil {
		r.Except = old.Except
	}
	secret, err := r.secretFor(cmp.Or(r.User, old.User, sitepass.DefaultUser))
	if err != nil {
		return done, err
	}
	if err := c.requirePasswordHosts(ctx, i); err != nil {
		return done, err
	}
	err = w.signSitePassword(ctx, secret)
	var frame seal.Frame
	if err == nil {
		frame, err = openPassword(w.key, w.author.Secrets(i.ID))
	}
	if err != nil {
		return done, err
	}
	w.warnNoRecipients(ctx)
	return SitePasswordSet{cmp.Or(r.User, old.User, sitepass.DefaultUser), append([]int{}, r.Except...)}, c.awaitSitePassword(ctx, i, frame.Salt())
}

func (p *secretWriter) signSitePassword(ctx context.Context, secret Secret) error {
	if !p.author.HasRoomForSecrets(p.inst.ID, []crdt.Secret{{Name: secret.Name}}) {
		return usererr.Errorf(api.ExitFailed, "your instances have too many secrets to add the password of %s", p.inst.Name).
			Hint("delete secrets or instances that you do not need, and run the command again")
	}
	// The secret comes first: with only the label, the hosts would close every port.
	err := p.rotate(ctx, secret.Name, func() ([][]byte, error) { return p.sealValue(secret) })
	if err == nil {
		err = p.conn.Change(ctx, p.inst, requirePasswordLabel)
	}
	if err != nil {
		return err
	}
	return p.afterSecretChange(ctx, "")
}

func (r SitePassword) secretFor(user string) (Secret, error) {
	v, err := sitepass.New(user, r.Password, r.Except)
	if err != nil {
		return Secret{}, usererr.Errorf(api.ExitUsage, "%w", err)
	}
	value, err := v.Encode()
	return Secret{Name: sitepass.SecretName, Value: value}, err
}

// RemoveSitePassword opens a site to everybody, and returns once its hosts know that.
func (c *Client) RemoveSitePassword(ctx context.Context, i api.Instance) error {
	w, spec, err := c.openSitePassword(ctx, i)
	if err != nil {
		return err
	}
	isPassword := func(s crdt.Secret) bool { return s.Name == sitepass.SecretName }
	if spec.Labels[sitepass.Label] == "" && !slices.ContainsFunc(w.author.Secrets(i.ID), isPassword) {
		return usererr.Errorf(api.ExitNotFound, "%s has no password", i.Name).Hint("to set one: form site password set %s", i.Name)
	}
	err = c.Change(ctx, i, func(s *crdt.Spec) { s.Labels = Edits{Drop: []string{sitepass.Label}}.ApplyTo(s.Labels) })
	if err == nil {
		err = w.rotate(ctx, sitepass.SecretName, func() ([][]byte, error) {
			if !slices.ContainsFunc(w.author.Secrets(i.ID), isPassword) {
				return nil, nil
			}
			return w.removeSecret(sitepass.SecretName)
		})
	}
	if err == nil {
		err = w.afterSecretChange(ctx, sitepass.SecretName)
	}
	if err != nil {
		return err
	}
	return c.awaitSitePassword(ctx, i, nil)
}

func (c *Client) openSitePassword(ctx context.Context, i api.Instance) (w *secretWriter, spec crdt.Spec, err error) {
	if err := cmp.Or(c.RequireOwner(i), c.requireOwnersKey("change of a site's password"), RequireWholeSite(i, "password", "form site password set")); err != nil {
		return nil, spec, err
	}
	if w, err = c.newSecretWriter(ctx, i); err == nil {
		spec, _ = FindSpec(w.author, i.ID)
	}
	return w, spec, err
}

// openPassword returns nil if the instance has no password.
func openPassword(key ed25519.PrivateKey, secrets []crdt.Secret) (seal.Frame, error) {
	for _, s := range secrets {
		if s.Name == sitepass.SecretName {
			return seal.Open(key, s.Box, s.Sum)
		}
	}
	return nil, nil
}

// openVerifier returns the zero value if the instance has no password, or none that this version can read.
func openVerifier(key ed25519.PrivateKey, secrets []crdt.Secret) (sitepass.Verifier, error) {
	frame, err := openPassword(key, secrets)
	if err == nil && frame != nil {
		if v, err := sitepass.Parse(frame.Value()); err == nil {
			return v, nil
		}
	}
	return sitepass.Verifier{}, err
}

func confidentialPasswordError(name string) error {
	return usererr.Errorf(api.ExitUsage, "%s cannot have a site password, because it is confidential: its hosts cannot read its requests", name).
		Hint("let the app check a password, and give it one with form secret set")
}

// checkExceptedPorts makes the owner decide about further public TCP ports, which may not speak HTTP.
func checkExceptedPorts(spec *crdt.Spec, except []int, wasDecided bool) error {
	site, _ := policy.SitePort(spec)
	for _, n := range except {
		if n == site.Number {
			return usererr.Errorf(api.ExitUsage, "--except-port: %d is the port of the site of %s", n, spec.Name).Hint("to open the site: form site password rm %s", spec.Name)
		} else if slices.Contains(policy.DomainPorts(spec), n) {
			return usererr.Errorf(api.ExitUsage, "--except-port: a domain of %s leads to port %d, and every domain needs the password", spec.Name, n).Hint("to see its domains: form domain ls %s", spec.Name)
		} else if !policy.IsPublic(spec, "tcp", n) {
			return usererr.Errorf(api.ExitUsage, "--except-port: %s has no public TCP port %d", spec.Name, n).Hint("to see its ports: form manage inspect %s", spec.Name)
		}
	}
	for _, p := range policy.PublicPorts(spec) {
		if p.Proto == "tcp" && p != site && !slices.Contains(policy.DomainPorts(spec), p.Number) && except == nil && !wasDecided {
			return usererr.Errorf(api.ExitUsage, "%s has the further public TCP port %d, which would then answer only HTTP requests with the password", spec.Name, p.Number).
				Hint("to leave that port as it is: form site password set %s --except-port %d", spec.Name, p.Number).
				Hint("to protect all ports: form site password set %s --except-port none", spec.Name)
		}
	}
	return nil
}

func requirePasswordLabel(s *crdt.Spec) {
	s.Labels = Edits{Set: map[string]string{sitepass.Label: sitepass.Checked}}.ApplyTo(s.Labels)
}

// requirePasswordHosts fails if a node that has a replica or its copy would serve the site without a password.
func (c *Client) requirePasswordHosts(ctx context.Context, i api.Instance) error {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	for _, n := range nodes {
		hasIt := func(r api.Replica) bool {
			return r.Node == n.Key || slices.ContainsFunc(r.Copies, func(o api.Copy) bool { return o.Node == n.Key })
		}
		if n.Labels[sitepass.Label] != sitepass.Checked && slices.ContainsFunc(i.Replicas, hasIt) {
			return usererr.Errorf(api.ExitFailed, "node %s has a replica or a copy of %s, and cannot check a password: %w; nothing was changed", c.NodeName(ctx, n.Key), i.Name, ErrOutdated).
				Hint("upgrade formd on that node, and run the command again")
		}
	}
	return nil
}

// awaitSitePassword waits until each live host has the secret with a salt, or with nil no password.
func (c *Client) awaitSitePassword(ctx context.Context, i api.Instance, salt []byte) error {
	step := progress.Start(ctx, KindSecrets, "waiting for the hosts of "+i.Name)
	defer step.Done()
	limited, cancel := context.WithTimeout(ctx, passwordTimeout)
	defer cancel()
	for _, r := range i.Replicas {
		if r.Live == "dead" {
			progress.Warn(ctx, KindSecrets, "node %s is down or cut off; it serves %s as before until it learns of the change", c.NodeName(ctx, r.Node), i.Name)
		}
		for r.Live != "dead" && r.Phase != string(crdt.ClaimFailed) && r.Phase != string(crdt.ClaimDraining) {
			err := c.checkSitePasswordOn(limited, r.Node, i.ID, salt)
			if err == nil {
				break
			}
			if !wakeup.Sleep(limited, passwordPollPause) {
				return cmp.Or[error](ctx.Err(), usererr.Errorf(api.ExitTimeout, "the change is signed, but node %s may still serve %s as before: %v", c.NodeName(ctx, r.Node), i.Name, err).
					Hint("check that node with form node ls, and run the command again"))
			}
		}
	}
	return nil
}

func (c *Client) checkSitePasswordOn(ctx context.Context, node stmt.Key, id string, want []byte) error {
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

// refusePasswordSecret keeps form secret from opening or closing a site by accident.
func refusePasswordSecret(i api.Instance, name string) error {
	if name != sitepass.SecretName {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "the secret %s has the password of the site", name).
		Hint("to set the password: form site password set %s", i.Name).Hint("to open the site to everybody: form site password rm %s", i.Name)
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
