# Reports the settings, and whether formd knows public-address. One below the floor does not.
fact settings cat $settings
fact public-address yes_if sh -c 'formd run --help | grep -q public-address'
