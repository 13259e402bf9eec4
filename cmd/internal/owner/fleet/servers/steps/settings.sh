# Reports the settings, and whether formd knows a newer one.
fact settings cat $settings
fact public-address yes_if sh -c 'formd run --help | grep -q public-address'
