# Starts or ends a drain; $verb is drain or undrain.
local_form node "$verb"
