package guest

// Deprecated: Use [HashedStatement].
type Told = HashedStatement

// Deprecated: Use [HashStatements].
func Named(raws [][]byte) []HashedStatement { return HashStatements(raws) }

// Deprecated: Use [StatementSender].
type Teller = StatementSender
