package appdata

import (
	"context"

	"github.com/formthefog/formation/internal/confidential/chain"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/readers"
	"github.com/formthefog/formation/internal/owner/verify"
	"github.com/formthefog/formation/internal/protocol/api"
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
