/* Puts code that most daemons never run apart from the rest. The kernel maps a program in steps of
 * 64 KiB, so such code would take memory wherever it lies between code that runs. A name that
 * matches too much or nothing costs only memory. */
SECTIONS {
    .text.cold : {
        /* The etcd-compatible API. */
        *(.text.*server*api*etcd* .text._ZN2h2* .text.*$h2..* .text.*tonic* .text.*prost*)
        *(.text.*miniz_oxide* .text.*flate2*)

        /* Administration. */
        *(.text.*api*backup* .text.*api*cluster* .text.*api*members* .text.*api*tokens*)
        *(.text.*clap_mangen* .text.*daemon*dev* .text.*daemon*join* .text.*daemon*recover*)

        /* Errors and panics. */
        *(.text.*core..fmt..Debug* .text.*serde_path_to_error*)
        *(.text.*addr2line* .text.*backtrace_rs* .text.*gimli* .text.*rustc_demangle*)

        /* Sorting and rebalancing, which only large collections need. */
        *(.text.*slice4sort* .text.*BalancingContext*)
    }
} INSERT AFTER .text;
