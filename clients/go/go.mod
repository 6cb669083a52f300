module quorumd

go 1.19
