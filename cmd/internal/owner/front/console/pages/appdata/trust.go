package appdata

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/verify"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/internal/lists"
)

func listReaders(ctx context.Context, c *client.Client, i api.Instance, _ Request) (readers.Audience, error) {
	return readers.FindAudience(ctx, c, i)
}

// Verification is what form verify prints.
type Verification struct {
	Verified   bool         `json:"verified"`
	Links      []chain.Link `json:"links"`
	Conclusion string       `json:"conclusion"`
}

func verifyApp(ctx context.Context, c *client.Client, i api.Instance, _ Request) (Verification, error) {
	v := verify.Verifier{Store: c.PackStore(), Connect: func(context.Context) (*client.Client, error) { return c, nil }}
	done, err := v.VerifyInstance(ctx, verify.Request{Target: i.ID})
	if err != nil {
		return Verification{}, err
	}
	return Verification{done.Holds(), lists.OrEmpty(done.Links), done.Conclusion()}, nil
}
