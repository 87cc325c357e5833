/* Lets one page fault of a guest's process map the neighbouring pages, too. build-kernel.sh adds it to the kernel.
 *
 * In User-Mode Linux, a fault costs six context switches on the host, and Python takes thousands when it starts.
 * With this, `weavemesh status` takes 0.44 s instead of 0.8 s in a guest.
 */
#define AROUND_BYTES (32 * PAGE_SIZE)

/* The caller holds the mmap lock and has mapped `address`. The window is aligned, so it lies in that page table. */
static void fault_around(struct vm_area_struct *vma, unsigned long address)
{
    unsigned long window = ALIGN_DOWN(address, AROUND_BYTES), page;
    unsigned long start = max(window, vma->vm_start), end = min(window + AROUND_BYTES, vma->vm_end);

    /* The kernel has already done this for pages of files that are only read. */
    if ((vma->vm_flags & (VM_WRITE | VM_SHARED | VM_GROWSDOWN)) == VM_WRITE)
        for (page = start; page < end; page += PAGE_SIZE)
            if (pte_none(*pte_offset_kernel(pmd_off(vma->vm_mm, page), page)))
                if (handle_mm_fault(vma, page, FAULT_FLAG_WRITE, NULL) & VM_FAULT_ERROR)
                    break;
    flush_tlb_range(vma, start, end);
}
