/* Puts code that an idle daemon does not run apart from the rest. The kernel maps a program in
 * steps of 64 KiB or more, so such code would take memory wherever it lies between code that runs.
 *
 * The patterns match mangled names, in which each part follows its length. Each line stays
 * together, so using one feature maps little of the others. A pattern that matches too much costs
 * only memory, and `.ci/cold-code` finds one that matches nothing. */
SECTIONS {
    .text.cold : {
        /* Of these, a few functions do run. So they come first, next to the other code. */
        *(.text.*api4etcd5alarm* .text.*api7members* .text.*replica9snapshots*)

        /* Requests of applications. */
        *(.text.*api6leases* .text.*api9elections* .text.*api5locks* .text.*queues*waiter*)
        *(.text.*api4keys3txn* .text.*api4keys5watch* .text.*host5quota*)

        /* Saved rows, and collections that have grown large. */
        *(.text.*wire4rows* .text.*wire7outcome* .text.*state7restore*)
        *(.text.*btree4node* .text.*btree3fix*)
        *(.text.*sort6stable* .text.*sort8unstable*)

        /* The etcd-compatible API. */
        *(.text.*server*api*etcd* .text._ZN2h2* .text.*$h2..* .text.*tonic* .text.*prost*)
        *(.text.*hyper_util* .text.*http_body_util* .text.*miniz_oxide7inflate*)

        /* Administration. */
        *(.text.*health7metrics* .text.*rights6access* .text.*keys7key_log*)
        *(.text.*api*backup* .text.*api*cluster* .text.*admin2ca* .text.*jiff*)
        *(.text.*clap_mangen* .text.*daemon*dev* .text.*daemon*recover* .text.*last_member*)

        /* Options of libraries that are rarely chosen. */
        *(.text.*regex_* .text.*mpmc4zero* .text.*client3ech* .text.*chacha20* .text.*3rsa*)

        /* Errors and panics. */
        *(.text.*anyhow* .text.*serde_path_to_error* .text.*backtrace_rs* .text.*5gimli4read*)
    }
} INSERT AFTER .text;
