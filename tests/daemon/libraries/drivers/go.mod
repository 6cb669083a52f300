module driver

go 1.19

require quorumd v0.0.0

replace quorumd => ../../../../clients/go
