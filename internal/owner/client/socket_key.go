package client

import (
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
)

// nameKey is the client's api.KeyNamer. A node's socket needs no key, so only a key that acts for an
// owner is worth a prompt for its password, or an error.
func (c *Client) nameKey(decides bool) (key, owner stmt.Key, err error) {
	key, owner = c.cfg.KnownKey, c.cfg.ActsFor
	c.keyMu.Lock()
	if c.key != nil {
		key = stmt.KeyOf(c.key)
	}
	opens := key.IsZero() && decides && !c.cfg.Keyless && (!owner.IsZero() || c.cfg.KeyNeedsPrompt == nil || !c.cfg.KeyNeedsPrompt())
	c.keyMu.Unlock()
	if !opens {
		return key, owner, nil
	}
	private, err := c.Key()
	switch {
	case err == nil:
		return stmt.KeyOf(private), owner, nil
	case owner.IsZero():
		c.cfg.Logger.Debug("cannot open the key, so the request on the socket names none", "err", err)
		return key, owner, nil
	}
	return key, owner, err
}

// IsOperator reports whether the connected node, which has described itself as self, treats the caller as
// its operator. The node can tell only if the key is open, or in Config.KnownKey.
func (c *Client) IsOperator(self api.Self) bool { return c.IsLocal() && !self.LimitedKey }
