package checkout

// EnvFile is a file of variables, as this machine has it now.
type EnvFile struct {
	Name   string
	Values map[string]string
}

func (f EnvFile) makeKey(name, value string) key { return makeKey("env "+f.Name, name, value) }

// AddVariables notes the variables of a file for Save.
func (c *Checkout) AddVariables(f EnvFile) {
	for name, value := range f.Values {
		c.variables = append(c.variables, f.makeKey(name, value))
	}
}

// HasDeleted reports whether the owner has deleted a variable from a file: this folder's file once had it with that
// value. A file without any variable deletes nothing, because a failed script leaves one too.
func (c *Checkout) HasDeleted(f EnvFile, name, value string) bool {
	_, has := f.Values[name]
	return !has && len(f.Values) > 0 && c.had[f.makeKey(name, value)]
}
