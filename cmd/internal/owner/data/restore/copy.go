package restore

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/fence"
)

// A copy has its source's data and secrets, and would act as its source does. So it gets no visitors, and the copy of a
// compose service reaches neither that project nor the internet, until the owner opens it.

// isCopy reports whether the plan creates an instance under another name than its source had.
func (p *Plan) isCopy() bool {
	return p.Instance.ID == "" && p.Source.Name != "" && !p.hasNameOfSource()
}

func (p *Plan) hasNameOfSource() bool {
	return backups.ShareName([]string{p.Name}, backup.ListNames(p.Source.Name, p.Source.Env))
}

// findRenamedSource notes if the source has got another name since the backup, as a compose service can.
func (p *Plan) findRenamedSource(ctx context.Context, c *client.Client) error {
	if p.Source.Instance == "" {
		return nil
	}
	i, err := c.API().Instance(ctx, p.Source.Instance)
	if err == nil && i.Name != p.Source.Name && c.IsOwn(i.Owner) {
		p.renamedTo = i.Name
	} else if api.ExitCode(err) == api.ExitNotFound {
		return nil
	}
	return err
}

// checkNewName refuses a new instance under the name that a renamed source had. It would be a second one of that
// service, and form up could take it for the real one.
func (p *Plan) checkNewName() error {
	if p.renamedTo == "" || !p.hasNameOfSource() {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s is now named %s, and its former name cannot be that of a copy; nothing was changed", p.Source.Name, p.renamedTo).
		Hint("to make a copy, choose another name, such as --name %s-copy", p.Source.Name).Hint("to replace the data of %s, omit --name", p.renamedTo)
}

func (p *Plan) isCopyOfService() bool {
	return p.isCopy() && p.Source.Env[appinfo.ProjectVariable] != ""
}

// checkCopyCanClose refuses the copy of a confidential service, unless the owner accepts that it reaches the internet.
func (p *Plan) checkCopyCanClose() error {
	if !p.isCopyOfService() || p.grant == nil || p.target.Fence.Egress != nil {
		return nil
	}
	return usererr.Errorf(api.ExitUsage,
		"%s would have the secrets of %s and reach the internet, because a confidential instance has no fence; nothing was changed", p.Name, p.Source.Name).
		Hint("if it can do no harm there, as by sending mail, add --egress any")
}

// closeCopy changes the spec of a new instance, if that is a copy. The owner's flags apply afterwards.
func (p *Plan) closeCopy(s *appspec.Spec) {
	s.Private = s.Private || p.isCopy()
	switch {
	case !p.isCopyOfService():
	case p.grant == nil:
		s.Fence = s.Fence.Narrow(fence.Closed)
	default:
		s.Networks = []string{reach.NoNetwork}
	}
}

// noteClosed tells what a new copy cannot do, and how to change that.
func (p *Plan) noteClosed(ctx context.Context, s appspec.Spec) {
	if !p.isCopy() {
		return
	}
	if s.Private && len(reach.MarkedPorts(&s)) > 0 {
		progress.Note(ctx, client.KindRestore,
			"%s is a copy, so it is private; {form forward} reaches its ports\nhint: to make them public: {form update %[1]s --private=false}", p.Name)
	}
	switch project := p.Source.Env[appinfo.ProjectVariable]; {
	case !p.isCopyOfService():
	case s.Fence.Isolated || s.Fence.Egress == fence.None:
		progress.Note(ctx, client.KindRestore, "%s has the secrets of %s, so a fence keeps it from the project %s and from the internet\n"+
			"hint: to let it reach the internet: {form update %[1]s --egress any}\n"+
			"hint: to let it reach the project, and change its data: {form update %[1]s --isolated=false}",
			p.Name, p.Source.Name, project)
	case len(reach.NetworksOf(&s)) == 0:
		progress.Note(ctx, client.KindRestore,
			"%s does not reach the project %s\nhint: to let it, and so change the project's data: {form update %[1]s --network project}", p.Name, project)
	}
}

// isClosedCopyOf reports whether a backup is that of a copy of this service. The copy's fence only kept it from the
// original, so it must not come back with the data.
func isClosedCopyOf(saved, original appspec.Spec) bool {
	isSame := func(name string) bool { return saved.Env[name] != "" && saved.Env[name] == original.Env[name] }
	return saved.Private && !original.Private && isSame(appinfo.ProjectVariable) && isSame(appinfo.ServiceVariable)
}
