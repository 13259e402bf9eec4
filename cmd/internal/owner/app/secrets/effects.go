package secrets

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/lists"
)

// PlanChange tells which value Apply would end, and whether it would restart the app. It changes nothing.
func PlanChange(ctx context.Context, c *client.Client, i api.Instance, change Change) error {
	if change.Remove {
		if err := checkRemoval(i, change.Name); err != nil {
			return err
		}
	}
	all, err := List(ctx, c, i)
	if err != nil {
		return err
	}
	s, exists := lists.Find(all, func(s api.Secret) bool { return s.Name == change.Name })
	if exists && change.Remove {
		progress.Note(ctx, client.KindSecrets, "%s loses the secret %s, and its value cannot be brought back", i.Name, s.Name)
	} else if exists {
		progress.Note(ctx, client.KindSecrets, "the present value of %s is replaced, and cannot be brought back", s.Name)
	}
	if isVariable := s.Env || change.Env != nil && *change.Env; isVariable && !change.NoRestart && mayRunProgram(i) {
		progress.Note(ctx, client.KindSecrets, "the replicas of %s restart in turn, because %s is a variable", i.Name, change.Name)
	}
	return nil
}

// DescribeSitePassword tells where visitors would have to sign in.
func DescribeSitePassword(ctx context.Context, i api.Instance) {
	progress.Note(ctx, client.KindSecrets, "visitors of %s must sign in; nothing restarts, but open connections end", describeSite(i))
}

// DescribeOpenSite tells what RemoveSitePassword would open.
func DescribeOpenSite(ctx context.Context, i api.Instance) {
	progress.Note(ctx, client.KindSecrets, "without a password, anybody can visit %s", describeSite(i))
}

func describeSite(i api.Instance) string {
	if len(i.Public) == 0 {
		return i.Name
	}
	return i.Name + " at " + lists.Join(i.Public, ", ", func(u api.PublicURL) string { return u.URL })
}
