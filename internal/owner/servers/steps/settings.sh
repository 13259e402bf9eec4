# Reports the settings.
fact settings cat $settings
