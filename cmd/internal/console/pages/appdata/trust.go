package appdata

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/verify"
	"github.com/formthefog/formation/cmd/internal/verify/chain"
)

func listReaders(ctx context.Context, c *client.Client, i api.Instance, _ Request) (client.Audience, error) {
	return c.Audience(ctx, i)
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
	return Verification{done.Holds(), orEmpty(done.Links), done.Conclusion()}, nil
}
