package edit

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
)

// Sign signs the spec, the secrets and the record that follow from a plan, and submits them in one request. If st.Spec
// has no ID, it creates the instance. st may be newer than the plan; if that no longer fits, the error wraps ErrRaced.
// isSigned is false with an error, and if nothing changes.
func Sign(ctx context.Context, c *client.Client, st *State, p *Plan) (id string, isSigned bool, err error) {
	b, e := p.base, p.edit
	if st.Spec.ID != b.latest.ID || st.Spec.Generation != b.latest.Generation || b.EndsLatest && !st.Serving.IsFallback {
		return "", false, racedError(b.latest.Name)
	}
	if len(st.Spec.Delegates) > 0 { // the edit may remove one, and with it that key's records
		if err := LoadHistory(ctx, c, st); err != nil {
			return "", false, err
		}
	}
	if st.Spec.ID == "" {
		defer CompactDeletions(ctx, c, st.Author)
	}
	after, raws, err := signEditedSpec(c, st, p)
	if err != nil {
		return "", false, err
	}
	secrets, err := signEditedSecrets(ctx, c, st, after, p)
	if err != nil {
		return "", false, client.ExplainSignError("sign the secrets of "+after.Name, after.Name, err)
	}
	if raws = append(raws, secrets...); len(raws) == 0 {
		return after.ID, false, nil
	}
	if err := CheckProtocol(ctx, c, st.Instance, st.Spec, after); err != nil {
		return "", false, err
	}
	if !p.isReviewed {
		if err := p.Review(ctx, c, after); err != nil {
			return "", false, err
		}
	}
	records, err := recordRelease(ctx, c, st, after, e.Verb)
	if err != nil {
		return "", false, fmt.Errorf("record the release of %s: %w", after.Name, err)
	}
	if err := variables.Deliver(ctx, c, st.Spec, after); err != nil {
		return "", false, err
	}
	if st.Spec.ID != "" {
		c.ExpectStop(after.ID)
	}
	if err := submitWithRecords(ctx, c, st, raws, records); err != nil {
		return "", false, err
	}
	c.NoteSigned(after.ID, describeSigned(st.Spec, after, b.EndsLatest))
	if b.EndsLatest {
		progress.Note(ctx, client.KindShip, "%s gives up its latest release, and the changes that it made to variables and secrets", after.Name)
	}
	returnsOnlyFiles := (e.Verb == VerbRollback || e.Verb == VerbRestore) && e.ReturnsSecrets == nil
	if returnsOnlyFiles && after.Pack != st.Serving.Spec.Pack {
		warnLaterSettings(ctx, c, st, after)
	}
	return after.ID, true, nil
}

func signEditedSpec(c *client.Client, st *State, p *Plan) (after appspec.Spec, raws [][]byte, err error) {
	id := st.Spec.ID
	mutate := func(s *appspec.Spec) {
		p.Change(s)
		st.setProtocol(s)
		after = *s
	}
	if id != "" {
		raws, err = st.Author.Set(id, mutate)
	} else {
		mutate(&appspec.Spec{})
		if err = variables.SealNew(c, st.Author, &after); err == nil {
			id, raws, err = st.Author.Create(after)
		}
		if errors.Is(err, crdt.ErrNotOwner) {
			err = fmt.Errorf("%w: %w", ErrMayNotCreate, err)
		}
	}
	switch name := cmp.Or(st.Instance.Name, after.Name); {
	case err == nil:
		after, _ = client.FindSpec(st.Author, id)
	case len(variable.ListSealed(id, after.Env))+len(after.Jobs) > 0 && isTooLarge(err):
		err = usererr.Errorf(api.ExitUsage, "the settings of %s do not fit with its sealed variables and jobs: %w", name, err).Hint(UseEnvFile)
	case st.Spec.ID == "":
		err = client.ExplainSignError("sign "+name, name, err)
	case errors.Is(err, crdt.ErrNotOwner) && after.Grant.String() != st.Spec.Grant.String():
		err = client.GrantKeyError(name, "a change of its grant or of its disks")
	default:
		err = client.ExplainSignError("sign the change of "+name, name, err)
	}
	return after, raws, err
}

// UseEnvFile is the hint for variables that do not fit into a spec.
const UseEnvFile = "put long values into a file for {form ship --env-file}, and remove their variables with {form env unset}"

func isTooLarge(err error) bool {
	return errors.Is(err, stmt.ErrTooLarge) || errors.Is(err, appspec.ErrValueTooLarge)
}

// signEditedSecrets signs the secrets of a plan, and those that the fallback of a confidential instance needs.
func signEditedSecrets(ctx context.Context, c *client.Client, st *State, after appspec.Spec, p *Plan) (raws [][]byte, err error) {
	list := p.edit.Secrets
	if all, ok := p.returningSecrets(); ok {
		if list, err = reopenSecrets(c, st.Secrets, all); err != nil {
			return nil, err
		}
	}
	if raws, err = SignSecrets(ctx, c, st.Author, after.ID, st.Spec.ID == "", list); err != nil {
		return nil, err
	}
	if limited, err := c.HasLimitedKey(); err != nil || limited || !after.IsConfidential() || after.Fallback.From == st.Spec.Fallback.From {
		return raws, err
	}
	former, err := signFormerSecrets(ctx, st.Author, after, st.Secrets)
	return append(former, raws...), err
}

// reopenSecrets returns the changes that turn the current secrets into the wanted ones. It lists unchanged variables
// too, because a list replaces a bundle whole.
func reopenSecrets(c *client.Client, current, wanted []crdt.Secret) (list []Secret, err error) {
	changes := release.ChangedSecrets(current, wanted)
	key, err := c.Key()
	if err != nil || len(changes) == 0 {
		return nil, err
	}
	for _, change := range changes {
		if change.Now == (stmt.ID{}) {
			list = append(list, Secret{Name: change.Was.Name, Env: change.Was.Env, Remove: true})
		}
	}
	for _, s := range wanted {
		frame, err := seal.Open(key, s.Box, s.Sum)
		if err != nil {
			return nil, fmt.Errorf("secret %s: %w", s.Name, err)
		}
		list = append(list, Secret{Name: s.Name, Env: s.Env, Value: frame.Value(), frame: frame})
	}
	return list, nil
}
