package meshjoin

import (
	"context"

	"github.com/formthefog/formation/internal/owner/agent"
)

// Config configures [Run].
type Config struct {
	Join
	Agent   agent.Config // Log must be set; Run sets TUN
	Program string       // see [Status]
	// Up is called once, in a goroutine of its own, when the interface and its Status exist. A node
	// need not have answered yet. An error ends the interface.
	Up func(ctx context.Context) error
}
